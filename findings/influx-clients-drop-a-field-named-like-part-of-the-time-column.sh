#!/bin/bash
# influxdb3-python 0.21.0 and influxdb-client 1.50.0 leave out, without a warning, a pandas field whose name is the start of the time column's name:
# "power" beside "power_time". Other parts of the name can go too, such as "amp" beside "timestamp". Guessed: every field is sent.
# Seen from both, for amp, power and volt: all three beside "time", no amp beside "timestamp", no power beside "power_time".
# Needs python3 (3.11 or later) with venv. PORT chooses the port of the receiver. Exits with 1 if that changes.
set -euo pipefail
dir=$(mktemp -d); cd "$dir"; trap 'rm -rf "$dir"' EXIT
python3 -m venv venv
venv/bin/pip -q install --disable-pip-version-check --no-compile influxdb3-python==0.21.0 influxdb-client==1.50.0 pandas==3.1.2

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
import datetime, influxdb_client, influxdb_client_3, pandas, receiver
from influxdb_client.client.write_api import SYNCHRONOUS
url = f"http://127.0.0.1:{receiver.port}"
three = influxdb_client_3.InfluxDBClient3(host=url, database="plant", token="none")
with influxdb_client.InfluxDBClient(url, token="none", org="none") as two:
    for name in "time", "timestamp", "power_time":
        frame = pandas.DataFrame({name: [datetime.datetime(2026, 7, 1, 12)], "amp": [2], "power": [460], "volt": [230]})
        three.write_dataframe(frame, "meter", name)
        two.write_api(SYNCHRONOUS).write("plant", record=frame, data_frame_measurement_name="meter", data_frame_timestamp_column=name)
print(*(body.split()[1] for body in receiver.bodies[::2]), "same" if receiver.bodies[::2] == receiver.bodies[1::2] else receiver.bodies[1::2])
PYTHON
)
echo "$seen"
[[ $seen == 'amp=2i,power=460i,volt=230i power=460i,volt=230i amp=2i,volt=230i same' ]]
