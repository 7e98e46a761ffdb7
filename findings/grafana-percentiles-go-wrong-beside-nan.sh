#!/bin/bash
# @grafana/data 13.2.3: the calculations "Median" and "95th %" (and the other percentiles) of legends and stat panels give plausible but wrong
# numbers for a series that holds NaN, as a PromQL ratio or histogram_quantile does whenever there is no traffic. The values are sorted with
# the NaN among them, which leaves them out of order. "Mean" and "Max" skip NaN and stay right, so the legend looks sound.
# Guessed: NaN is skipped as by "Mean", or the result is NaN.
# Seen with Node 20 for 0 to 999 in a mixed order, every twentieth replaced (another engine's sort may give other wrong numbers):
#   by null: median 499.5, p95 949, mean 499, max 999
#   by NaN: median 939.5, p95 162, mean 499, max 999
# Keep NaN out of the answer: (query) >= -Inf. Needs Node 20 and npm. Exits with 1 if that changes.
set -euo pipefail
dir=$(mktemp -d); cd "$dir"; trap 'rm -rf "$dir"' EXIT
npm init -y >/dev/null
npm install --silent --no-audit --no-fund --ignore-scripts @grafana/data@13.2.3 react@19.3.1 react-dom@19.3.1
seen=$(node -e '
const {FieldType, reduceField} = require("@grafana/data")
for (const gap of [null, NaN]) {
  const values = Array.from({length: 1000}, (_, i) => i % 20 == 7 ? gap : i * 7919 % 1000)
  const field = {name: "latency", type: FieldType.number, values, config: {}}
  const {median, p95, mean, max} = reduceField({field, reducers: ["median", "p95", "mean", "max"]})
  console.log(`by ${gap}: median ${median}, p95 ${p95}, mean ${Math.round(mean)}, max ${max}`)
}')
echo "$seen"
[[ $seen == $'by null: median 499.5, p95 949, mean 499, max 999\nby NaN: median 939.5, p95 162, mean 499, max 999' ]]
