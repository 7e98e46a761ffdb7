#!/usr/bin/env bash
# @grafana/data 13.2.3: the calculation "Delta" of stat panels, gauges and legends loses increments after a counter reset.
#
# The library describes it as the cumulative change in value, and people use it for "how many in this range". Guess: a fall is taken for a reset, and
# every rise counts. Seen: after a fall, the next rise is left out as well. A counter 10, 20, 0, 50, 60 has risen by 70; Delta is 20. A series that
# rises and falls in turns, 0, 5, 0, 5, 0, 5, has risen by 15; Delta is 5. Without a fall it is right.
#
# Output seen:
#   10,20,70,80: 70
#   10,20,0,50,60: 20
#   0,5,0,5,0,5: 5
# Use increase(counter[$__range]) in an instant query instead. Exits with 1 when the output changes. Needs Node 20 and npm.
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
npm init -y >/dev/null
npm install --silent --no-audit --no-fund @grafana/data@13.2.3 react@19.3.1 react-dom@19.3.1
seen=$(node -e '
const {FieldType, reduceField} = require("@grafana/data")
for (const values of [[10, 20, 70, 80], [10, 20, 0, 50, 60], [0, 5, 0, 5, 0, 5]]) {
  const field = {name: "counter", type: FieldType.number, values, config: {}}
  console.log(`${values}: ${reduceField({field, reducers: ["delta"]}).delta}`)
}')
echo "$seen"
[ "$seen" = $'10,20,70,80: 70\n10,20,0,50,60: 20\n0,5,0,5,0,5: 5' ]
