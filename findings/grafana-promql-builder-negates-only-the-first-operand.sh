#!/bin/bash
# Grafana's promql-builder 0.0.6 (Python) prints neg(sub(a, b)) as -(a) - (b), so only a is negated. It also drops an empty without(), which turns
# one series for each set of labels into one sum of all. Both queries are valid. Guessed: a nested expression keeps its meaning.
# Seen in Prometheus 3.5.3 for a = 10 and b = 3: -13 where -(a - b) is -7. For disks of 1 and 2: 3, where sum without () gives 1 and 2.
# Needs Debian with apt lists, curl and python3 (3.11 or later) with venv. Exits with 1 if that changes.
set -euo pipefail
dir=$(mktemp -d); cd "$dir"; processes=()
trap 'kill "${processes[@]}" 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
mkdir -p lists/partial
mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Created-By: Packages' | sed -n 1p)
echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror sid main" > sources.list
apt=(apt-get -qq -o "Dir::State::lists=$dir/lists" -o "Dir::Cache=$dir" -o "Dir::Etc::sourcelist=$dir/sources.list" -o Dir::Etc::sourceparts=/dev/null -o APT::Sandbox::User=root)
"${apt[@]}" update
"${apt[@]}" download prometheus=3.5.3+ds1-6 promtool=3.5.3+ds1-6
for deb in *.deb; do dpkg -x "$deb" .; done

python3 -m venv venv
venv/bin/pip -q install --disable-pip-version-check --no-compile --only-binary :all: promql-builder==0.0.6
now=$(($(date +%s) - 600))
{ printf "%s $now\n" 'a 10' 'b 3' 'used{disk="x"} 1' 'used{disk="y"} 2'; echo '# EOF'; } > samples.txt
usr/bin/promtool tsdb create-blocks-from openmetrics -q samples.txt data
prometheus=$(python3 -c 'import socket; print("127.0.0.1:%d" % socket.create_server(("127.0.0.1", 0)).getsockname()[1])')
echo '{}' > prometheus.yml
usr/bin/prometheus --config.file prometheus.yml --storage.tsdb.path data --web.listen-address "$prometheus" &>/dev/null & processes+=($!)
curl -fs --retry 60 --retry-delay 1 --retry-all-errors -o /dev/null "$prometheus/-/ready"

value() {
  curl -fsSG "$prometheus/api/v1/query" --data-urlencode "query=$1" -d "time=$now" |
    python3 -c 'import json, sys; print(*sorted(one["value"][1] for one in json.load(sys.stdin)["data"]["result"]))'
}
build() { venv/bin/python -c "from promql_builder.builders.promql import neg, sub, sum, vector; print($1)"; }
negated=$(build 'neg(sub(vector("a"), vector("b")))')
summed=$(build 'sum(vector("used")).without([])')
seen="$negated is $(value "$negated"), not $(value '-(a - b)'); $summed is $(value "$summed"), not $(value 'sum without () (used)')"
echo "$seen"
[[ $seen == '-(a) - (b) is -13, not -7; sum(used) is 3, not 1 2' ]]
