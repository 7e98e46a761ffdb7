#!/bin/bash
# @prometheus-io/client 0.16.1, the successor of prom-client: in Node's cluster, clusterMetrics() takes the primary process for one more worker.
# A gauge without labels that is declared at the top of a module exists there too, is never set, and joins in with 0. So with the aggregators
# "min" and "first" the page says 0 whatever positive values the workers hold, and "average" is too low, by a third with two workers. Nothing
# warns, "sum" and "max" stay right here, and the README speaks of aggregating the workers' metrics. The same program is right with prom-client.
# Guessed: the new package sums right in a cluster. It does; the guess did not foresee that three other aggregators go wrong.
# Seen with Node 22.23.3 for two workers that both set each gauge to 60:
#   prom-client 15.1.3:           sum 120, max 60, average 60, min 60, first 60
#   @prometheus-io/client 0.16.1: sum 120, max 60, average 40, min 0, first 0
#   the same, with the cure:      sum 120, max 60, average 60, min 60, first 60
# Cure: in the primary, call ClusterRegistry.setRegistries([]), which leaves out all its own metrics. Needs npm. Exits with 1 if that changes.
set -euo pipefail
dir=$(mktemp -d); cd "$dir"; trap 'rm -rf "$dir"' EXIT
npm init -y >/dev/null
npm install --silent --no-audit --no-fund node@22.23.3 # The new package asks for Node 22 or later.
npm install --silent --no-audit --no-fund --ignore-scripts @prometheus-io/client@0.16.1 prom-client@15.1.3

cat >app.js <<'JS'
const cluster = require("cluster"), client = require(process.argv[2])
const ClusterRegistry = client.ClusterRegistry ?? client.AggregatorRegistry
const registry = new ClusterRegistry()
const gauges = ["sum", "max", "average", "min", "first"].map(name => new client.Gauge({name, help: "Free connections", aggregator: name}))
if (cluster.isPrimary) {
  if (process.argv[3] == "cure") ClusterRegistry.setRegistries([])
  const ready = () => new Promise(resolve => cluster.fork().on("message", message => message == "ready" && resolve()))
  Promise.all([ready(), ready()]).then(async () => {
    const page = await registry.clusterMetrics()
    console.log(page.match(/^\w.*/gm).join(", "))
    cluster.disconnect()
  })
} else {
  for (const gauge of gauges) gauge.set(60)
  process.send("ready")
}
JS
run() { node_modules/.bin/node app.js "$@" 2>&1; }
seen=$(run prom-client; run @prometheus-io/client; run @prometheus-io/client cure)
echo "$seen"
right='sum 120, max 60, average 60, min 60, first 60'
[[ $seen == "$right"$'\nsum 120, max 60, average 40, min 0, first 0\n'"$right" ]]
