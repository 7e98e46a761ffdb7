#!/bin/bash
# promtool 3.5.3, "tsdb create-blocks-from rules", ends a rule's backfill at the first block of two hours in which no evaluation falls. It warns of nothing
# and exits with 0, so a group with an interval over two hours gets only a few samples. Guessed: one sample for each interval.
# Seen for three days: 36 of 36 samples with an interval of 2h, 2 of 24 with 3h, 1 of 3 with 1d. With --max-block-duration 54h: 36, 24 and 3.
# How many are left depends on the names of the file and the group, which decide when it is evaluated. Prometheus' issue 19714 has the case of an empty first block.
# Needs Debian with apt lists, curl and python3. Exits with 1 if that changes.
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

prometheus=$(python3 -c 'import socket; print("127.0.0.1:%d" % socket.create_server(("127.0.0.1", 0)).getsockname()[1])')
echo '{}' > prometheus.yml
usr/bin/prometheus --config.file prometheus.yml --storage.tsdb.path data --web.listen-address "$prometheus" &>/dev/null & processes+=($!)
curl -fs --retry 60 --retry-delay 1 --retry-all-errors -o /dev/null "$prometheus/-/ready"

cat > rules.yml <<'YAML'
groups:
  - {name: two_hours, interval: 2h, rules: [{record: every_2h, expr: vector(1)}]}
  - {name: three_hours, interval: 3h, rules: [{record: every_3h, expr: vector(1)}]}
  - {name: daily, interval: 1d, rules: [{record: every_1d, expr: vector(1)}]}
YAML
backfill() {
  local blocks=$1; shift
  usr/bin/promtool tsdb create-blocks-from "$@" rules --url "http://$prometheus" --output-dir "$blocks" \
    --start 2026-11-30T00:00:00Z --end 2026-12-03T00:00:00Z rules.yml &>> promtool.log
  mkdir -p "$blocks/wal"; usr/bin/promtool tsdb dump "$blocks" > "$blocks.txt"
}
counts() { for name in every_2h every_3h every_1d; do grep -c "$name" "$1.txt" || true; done | xargs; }
backfill short
backfill long --max-block-duration 54h
seen="$(counts short), with long blocks $(counts long)"
echo "samples for 2h, 3h and 1d: $seen"
[[ $seen == '36 2 1, with long blocks 36 24 3' ]] && ! grep -iE 'warn|error' promtool.log
