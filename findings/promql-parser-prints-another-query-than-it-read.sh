#!/bin/bash
# promql-parser 0.12.0 (Python): str() of a parsed query, which its README uses to print a rewritten one, can be a valid query with another meaning.
# A subquery without a resolution becomes a range selector, backslashes lose their escape, and durations lose their milliseconds. prettify() keeps all three.
# Guessed: the printed query means the same. Seen in Prometheus 3.5.3, as written, by str() and by prettify():
# sum_over_time(load[5m:]) 5, 20, 5; free{path="C:\\temp"} 7, nothing, 7; count_over_time(load[15s500ms]) 2, 1, 2.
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
venv/bin/pip -q install --disable-pip-version-check --no-compile --only-binary :all: promql-parser==0.12.0
now=$(($(date +%s) / 60 * 60 - 600))
{
  for ((time = now - 600; time <= now; time += 15)); do echo "load 1 $time"; done
  printf '%s\n' 'free{path="C:\\temp"} 7 '"$now" '# EOF'
} > samples.txt
usr/bin/promtool tsdb create-blocks-from openmetrics -q samples.txt data
prometheus=$(python3 -c 'import socket; print("127.0.0.1:%d" % socket.create_server(("127.0.0.1", 0)).getsockname()[1])')
echo '{}' > prometheus.yml
usr/bin/prometheus --config.file prometheus.yml --storage.tsdb.path data --web.listen-address "$prometheus" &>/dev/null & processes+=($!)
curl -fs --retry 60 --retry-delay 1 --retry-all-errors -o /dev/null "$prometheus/-/ready"

value() {
  curl -fsSG "$prometheus/api/v1/query" --data-urlencode "query=$1" -d "time=$now" |
    python3 -c 'import json, sys; print(*[one["value"][1] for one in json.load(sys.stdin)["data"]["result"]] or ["nothing"])'
}
seen=
for query in 'sum_over_time(load[5m:])' 'free{path="C:\\temp"}' 'count_over_time(load[15s500ms])'; do
  { read -r plain; read -r pretty; } < <(venv/bin/python -c 'import promql_parser, sys; e = promql_parser.parse(sys.argv[1]); print(e); print(e.prettify())' "$query")
  echo "$query becomes $plain"
  seen+="$(value "$query") $(value "$plain") $(value "$pretty"); "
done
echo "$seen"
[[ $seen == '5 20 5; 7 nothing 7; 2 1 2; ' ]]
