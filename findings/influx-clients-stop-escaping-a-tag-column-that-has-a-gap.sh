#!/bin/bash
# influxdb-client 1.50.0 and influxdb3-python 0.21.0 with pandas 3.1.2: one missing value in a tag column turns off the escaping of spaces,
# commas and equal signs in all other rows of that column. Those rows leave as broken line protocol, so a job that has worked fails on the day
# of the first gap, and in rows that are in order. The obvious cure, fillna(""), sends the tag value "nan" instead of no tag.
# Guessed: a row's line does not depend on other rows, and a missing or empty tag is left out.
# Seen in both clients, for the city "New York" and a second one:
#   "Oslo":  air,city=New\ York ppm=1.0 | air,city=Oslo ppm=2.0
#   None:    air,city=New York ppm=1.0 | air ppm=2.0
#   "":      air,city=New\ York ppm=1.0 | air,city=nan ppm=2.0
# Fill gaps with a word, such as fillna("unknown"). Needs python3 (3.11 or later) with venv. Exits with 1 if that changes.
set -euo pipefail
dir=$(mktemp -d); cd "$dir"; trap 'rm -rf "$dir"' EXIT
python3 -m venv venv
venv/bin/pip -q install --disable-pip-version-check --no-compile influxdb-client==1.50.0 influxdb3-python==0.21.0 pandas==3.1.2

seen=$(venv/bin/python - 2>&1 <<'PYTHON'
import http.server, threading, influxdb_client, influxdb_client_3, pandas
from influxdb_client.client.write_api import SYNCHRONOUS
class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        lines = self.rfile.read(int(self.headers["Content-Length"])).decode().splitlines()
        print(" | ".join(line.rsplit(" ", 1)[0] for line in lines))
        self.send_response(204)
        self.end_headers()
    def log_message(self, *_): pass
server = http.server.HTTPServer(("127.0.0.1", 0), Handler)
threading.Thread(target=server.serve_forever, daemon=True).start()
url = f"http://127.0.0.1:{server.server_port}"

def frames():
    for second in "Oslo", None, "":
        yield pandas.DataFrame({"city": ["New York", second], "ppm": [1.0, 2.0]}, index=pandas.date_range("2026-07-01", periods=2))
options = {"data_frame_measurement_name": "air", "data_frame_tag_columns": ["city"]}
with influxdb_client.InfluxDBClient(url, token="none", org="none") as client:
    for frame in frames(): client.write_api(SYNCHRONOUS).write("towns", record=frame, **options)
with influxdb_client_3.InfluxDBClient3(host=url, database="towns", token="none") as client:
    for frame in frames(): client.write(frame, **options)
PYTHON
)
echo "$seen"
each='air,city=New\ York ppm=1.0 | air,city=Oslo ppm=2.0
air,city=New York ppm=1.0 | air ppm=2.0
air,city=New\ York ppm=1.0 | air,city=nan ppm=2.0'
[[ $seen == "$each"$'\n'"$each" ]]
