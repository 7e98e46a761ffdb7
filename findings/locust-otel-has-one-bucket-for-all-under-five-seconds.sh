#!/bin/bash
# Locust 2.47.0 with --otel records locust.client.duration in seconds, but leaves it the SDK's default bounds, which are meant for milliseconds.
# Expected: buckets that tell a request of 10 ms from one of 2 s, as those of http.client.request.duration do.
# Seen with opentelemetry-sdk 1.45.2: the bounds are 0, 5, 10, 25 … 10000 seconds, and both requests are in the bucket from 0 to 5. So histogram_quantile(0.99, …)
# is 4.95 s for every service that answers within five seconds.
# Needs Python 3 with venv. Exits with 1 if that changes.
set -euo pipefail
dir=$(mktemp -d); cd "$dir"; trap 'rm -rf "$dir"' EXIT
python3 -m venv .
bin/pip install --quiet --no-compile --disable-pip-version-check locust==2.47.0 opentelemetry-sdk==1.45.2
cat > locustfile.py <<'END'
import locust

class Visitor(locust.User):
    @locust.task
    def visit(self):
        for milliseconds in 10, 2000:
            locust.events.request.fire(request_type="GET", name="/", response_time=milliseconds, response_length=0, exception=None)
        self.environment.runner.quit()
END
OTEL_METRICS_EXPORTER=console OTEL_TRACES_EXPORTER=none OTEL_LOGS_EXPORTER=none bin/locust --otel --headless --only-summary > output 2>/dev/null
bin/python - <<'END'
import json, sys
text = open("output").read()
report, _ = json.JSONDecoder().raw_decode(text, text.index("{"))
metrics = (metric for scope in report["resource_metrics"][0]["scope_metrics"] for metric in scope["metrics"])
metric = next(metric for metric in metrics if metric["name"] == "locust.client.duration")
(point,) = metric["data"]["data_points"]
print("unit", metric["unit"], "bounds", point["explicit_bounds"], "counts", point["bucket_counts"])
sys.exit(0 if metric["unit"] == "s" and point["explicit_bounds"][:3] == [0, 5, 10] and point["bucket_counts"][:3] == [0, 2, 0] else 1)
END
