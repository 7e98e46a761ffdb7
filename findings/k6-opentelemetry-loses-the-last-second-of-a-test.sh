#!/bin/bash
# k6 1.2.3 with `-o experimental-opentelemetry` does not export what was measured after its last flush (K6_OTEL_FLUSH_INTERVAL, 1 s) when the test ends.
# Expected: the last exported value of a counter is the one in k6's summary.
# Seen: a counter gets 1, and 100 more as the test ends. The summary says 101, the receiver's last value is 1, k6 exits with 0 and warns of nothing.
# With a teardown() that sleeps for two seconds, 101 arrives.
# Needs micromamba (conda-forge) and python3 with venv. Exits with 1 if that changes.
set -euo pipefail
dir=$(mktemp -d); cd "$dir"
trap 'rm -rf "$dir"' EXIT
micromamba create -q -y -p "$dir/k6" -c conda-forge k6=1.2.3 > /dev/null
python3 -m venv venv
venv/bin/pip install -q opentelemetry-proto==1.37.0

cat > test.js <<'JS'
import { sleep } from 'k6';
import { Counter } from 'k6/metrics';
const orders = new Counter('orders');
export default function () { orders.add(1); sleep(1.2); orders.add(100); }
export function teardown() { sleep(Number(__ENV.WAIT)); }
export function handleSummary(data) { return { stdout: `${data.metrics.orders.values.count}` }; }
JS

venv/bin/python - <<'PY'
import http.server, os, subprocess, sys, threading
from opentelemetry.proto.collector.metrics.v1.metrics_service_pb2 import ExportMetricsServiceRequest

values = []

class Receiver(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        request = ExportMetricsServiceRequest.FromString(self.rfile.read(int(self.headers['Content-Length'])))
        metrics = [metric for resource in request.resource_metrics for scope in resource.scope_metrics for metric in scope.metrics]
        values.extend(point.as_double for metric in metrics if metric.name == 'orders' for point in metric.sum.data_points)
        self.send_response(200)
        self.end_headers()

    def log_message(self, *_):
        pass

server = http.server.HTTPServer(('127.0.0.1', 0), Receiver)
threading.Thread(target=server.serve_forever, daemon=True).start()
env = dict(os.environ, K6_OTEL_EXPORTER_TYPE='http', K6_OTEL_HTTP_EXPORTER_INSECURE='true', K6_OTEL_HTTP_EXPORTER_ENDPOINT=f'127.0.0.1:{server.server_port}')
seen = []
for wait in (0, 2):
    values.clear()
    command = ['k6/bin/k6', 'run', '-q', '--no-usage-report', '-o', 'experimental-opentelemetry', '-e', f'WAIT={wait}', 'test.js']
    run = subprocess.run(command, env=env, capture_output=True, text=True, check=True)
    print(f'teardown sleeps {wait} s: summary {run.stdout.strip()}, exported {values}, warnings {run.stderr!r}')
    seen.append((run.stdout.strip(), values[-1:], run.stderr))
sys.exit(seen != [('101', [1], ''), ('101', [101], '')])
PY
