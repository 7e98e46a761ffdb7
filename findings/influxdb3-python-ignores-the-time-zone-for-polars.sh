#!/bin/bash
# influxdb3-python 0.21.0 obeys timestamp_timezone for a frame of pandas 3.1.2 and ignores it for one of Polars 2.2.0, without a warning:
# local times are sent as UTC. Guessed: both frames give the same time.
# Seen for noon in Berlin in July: 10:00 UTC from pandas, 12:00 from Polars, and 10:00 from Polars after dt.replace_time_zone.
# Needs python3 (3.11 or later) with venv. PORT chooses the port of the receiver. Exits with 1 if that changes.
set -euo pipefail
dir=$(mktemp -d); cd "$dir"; trap 'rm -rf "$dir"' EXIT
python3 -m venv venv
venv/bin/pip -q install --disable-pip-version-check --no-compile influxdb3-python==0.21.0 pandas==3.1.2 polars==2.2.0

cat > receiver.py <<'PYTHON'
import http.server, os, threading
paths, bodies = [], []
class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        paths.append(self.path)
        bodies.append(self.rfile.read(int(self.headers["Content-Length"])).decode().strip())
        self.send_response(204)
        self.end_headers()
    def log_message(self, *_): pass
server = http.server.HTTPServer(("127.0.0.1", int(os.environ.get("PORT", 0))), Handler)
port = server.server_port
threading.Thread(target=server.serve_forever, daemon=True).start()
PYTHON
seen=$(venv/bin/python - 2>&1 <<'PYTHON'
import datetime, time, influxdb_client_3, pandas, polars, receiver
client = influxdb_client_3.InfluxDBClient3(host=f"http://127.0.0.1:{receiver.port}", database="plant", token="none")
columns = {"time": [datetime.datetime(2026, 7, 1, 12)], "volt": [230.0]}
zoned = polars.DataFrame(columns).with_columns(polars.col("time").dt.replace_time_zone("Europe/Berlin"))
for frame in pandas.DataFrame(columns), polars.DataFrame(columns), zoned:
    client.write_dataframe(frame, "meter", "time", timestamp_timezone="Europe/Berlin")
print(*(time.strftime("%H:%M", time.gmtime(int(body.split()[-1]) // 10**9)) for body in receiver.bodies))
PYTHON
)
echo "$seen"
[[ $seen == '10:00 12:00 10:00' ]]
