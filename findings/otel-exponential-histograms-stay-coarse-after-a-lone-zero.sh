#!/bin/bash
# OpenTelemetry's SDK for Python 1.46.2: if all that an exponential histogram records between two collections is 0 (an empty queue, a cache
# hit timed in whole milliseconds), its cumulative point falls to scale 0 and stays there. The SDK for JavaScript 3.1.2 does so if that happens
# before the first other value. Each bucket then ends at twice its start, so quantiles are coarse until a restart; nothing is logged.
# Guessed: how the values are spread over collections makes no difference to the cumulative point.
# Seen as the scale and the bucket of 300 after three collections; "usual" is 10, 300 and 1000:
#   collections                  Python         JavaScript
#   usual and 0, usual, usual    4 (292, 304]   4 (292, 304]
#   usual, 0, usual              0 (256, 512]   4 (292, 304]
#   0, usual, usual              0 (256, 512]   0 (256, 512]
#   0.5, usual, usual            3 (279, 304]   3 (279, 304]    (so a small positive value in place of 0 avoids it)
# Needs python3 with venv, Node 20 or later and npm. Exits with 1 if that changes.
set -euo pipefail
dir=$(mktemp -d); cd "$dir"; trap 'rm -rf "$dir"' EXIT
python3 -m venv venv
venv/bin/pip -q install --disable-pip-version-check --no-compile opentelemetry-sdk==1.46.2
npm init -y >/dev/null
npm install --silent --no-audit --no-fund --ignore-scripts @opentelemetry/sdk-metrics@3.1.2 @opentelemetry/api@1.10.0

export RUNS='[[[10,300,1000,0], [10,300,1000], [10,300,1000]], [[10,300,1000], [0], [10,300,1000]],
  [[0], [10,300,1000], [10,300,1000]], [[0.5], [10,300,1000], [10,300,1000]]]'
python=$(venv/bin/python - 2>&1 <<'PYTHON'
import json, math, os
from opentelemetry.sdk.metrics import MeterProvider, export, view
for run in json.loads(os.environ["RUNS"]):
    reader = export.InMemoryMetricReader()
    views = [view.View(instrument_name="wait", aggregation=view.ExponentialBucketHistogramAggregation())]
    wait = MeterProvider([reader], views=views).get_meter("shop").create_histogram("wait")
    for values in run:
        for value in values: wait.record(value)
        point = reader.get_metrics_data().resource_metrics[0].scope_metrics[0].metrics[0].data.data_points[0]
    steps = 2 ** point.scale
    index = math.floor(math.log2(300) * steps)
    assert point.positive.bucket_counts[index - point.positive.offset] > 0
    print(f"{point.scale} ({2 ** (index / steps):.0f}, {2 ** ((index + 1) / steps):.0f}]", end=" ")
PYTHON
)
javascript=$(node --input-type=module - 2>&1 <<'JS'
import assert from "node:assert"
import {AggregationType, MeterProvider, MetricReader} from "@opentelemetry/sdk-metrics"
class Reader extends MetricReader { async onShutdown() {} async onForceFlush() {} }
for (const run of JSON.parse(process.env.RUNS)) {
  const reader = new Reader(), views = [{instrumentName: "wait", aggregation: {type: AggregationType.EXPONENTIAL_HISTOGRAM}}]
  const wait = new MeterProvider({readers: [reader], views}).getMeter("shop").createHistogram("wait")
  let point
  for (const values of run) {
    for (const value of values) wait.record(value)
    point = (await reader.collect()).resourceMetrics.scopeMetrics[0].metrics[0].dataPoints[0].value
  }
  const steps = 2 ** point.scale, index = Math.floor(Math.log2(300) * steps)
  assert(point.positive.bucketCounts[index - point.positive.offset] > 0)
  process.stdout.write(`${point.scale} (${Math.round(2 ** (index / steps))}, ${Math.round(2 ** ((index + 1) / steps))}] `)
}
JS
)
printf 'Python:     %s\nJavaScript: %s\n' "$python" "$javascript"
fine='4 (292, 304]' coarse='0 (256, 512]' fair='3 (279, 304]'
[[ $python == "$fine $coarse $coarse $fair " && $javascript == "$fine $fine $coarse $fair " ]]
