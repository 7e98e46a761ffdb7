#!/bin/bash
# The DataFrameClient of influxdb 5.3.2 dates its points in January 1970 once pandas is upgraded from 2.3.3 to 3.1.2: it sends the microseconds of
# a parsed time as nanoseconds, without a warning. Guessed: the same times under both versions.
# Seen for 2026-07-01 12:00: 1782907200000000000 with pandas 2, 1782907200000000 with pandas 3; with time_precision="s", 1782907200 and 1782907.
# index.as_unit("ns") puts it right.
# Needs python3 (3.11 or later) with venv. PORT chooses the port of the receiver. Exits with 1 if that changes.
set -euo pipefail
dir=$(mktemp -d); cd "$dir"; trap 'rm -rf "$dir"' EXIT
python3 -m venv venv
venv/bin/pip -q install --disable-pip-version-check --no-compile influxdb==5.3.2 pandas==2.3.3 numpy==2.4.6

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
cat > write.py <<'PYTHON'
import influxdb, pandas, receiver
client = influxdb.DataFrameClient("127.0.0.1", receiver.port, database="plant")
times = pandas.to_datetime(["2026-07-01 12:00"])
for index, precision in (times, None), (times, "s"), (times.as_unit("ns"), None):
    client.write_points(pandas.DataFrame({"volt": [230.0]}, index=index), "meter", time_precision=precision)
assert "precision" not in receiver.paths[0]
print(*(body.split()[-1] for body in receiver.bodies))
PYTHON
old=$(venv/bin/python write.py)
venv/bin/pip -q install --disable-pip-version-check --no-compile pandas==3.1.2
new=$(venv/bin/python write.py 2>&1)
echo "pandas 2: $old; pandas 3: $new"
[[ $old == '1782907200000000000 1782907200 1782907200000000000' && $new == '1782907200000000 1782907 1782907200000000000' ]]
