#!/usr/bin/env bash
# Starts three nodes that scrape a node_exporter and themselves, and a load balancer; then an alert that fires into a receiver. What runs already
# stays as it is.
set -euo pipefail
. "$(dirname "$0")/common.sh"
mkdir -p "$run_dir"

[ -x "$tern" ] || fail "$tern is not there: run 'make cluster', which builds it"

# Debian's servers are in /usr/sbin, which is not in every user's path.
PATH=$PATH:/usr/sbin
query_url=http://$balancer/api/v1/query
first_query='node_load1{job="node"}'
rules_url=http://$balancer/alerts/rules
first_alert='node_exporter answers'
notifications=$run_dir/notifications

grpc_of() { echo "127.0.0.1:$((${1##*:} + 100))"; }

start_nodes() {
  local peers='' number
  for number in 1 2 3; do
    peers+=${peers:+,}$number=$(grpc_of "${nodes[number - 1]}")/${nodes[number - 1]}
  done
  for number in 1 2 3; do
    start "node$number" "${nodes[number - 1]}" \
      "$tern" server --data-dir "$run_dir/node$number" --http "${nodes[number - 1]}" --node-id "$number" --peers "$peers" \
      --web-trusted-proxies 127.0.0.1 --prometheus-config "$project/deploy/prometheus.yml"
  done
}

start_balancer() {
  export TERN_BALANCER=$balancer TERN_NODE1=${nodes[0]} TERN_NODE2=${nodes[1]} TERN_NODE3=${nodes[2]}
  start haproxy "$balancer" haproxy -db -f "$project/deploy/haproxy.cfg"
}

start_exporter() {
  start node_exporter "$node_exporter" prometheus-node-exporter --web.listen-address="$node_exporter" --log.level=error
}

answers() { curl -fsS --max-time 2 "http://$1/-/ready"; }

ask() { curl -fsS --max-time 5 --get "$query_url" --data-urlencode "query=$first_query"; }

has_samples() { ask | grep -q '"value":'; }

# It fires as long as the cluster scrapes node_exporter.
make_first_alert() {
  curl -fsS --max-time 5 "$rules_url" | grep -q "$first_alert" ||
    curl -fsS --max-time 5 "$rules_url" -d "{\"name\": \"$first_alert\", \"expr\": \"up{job='node'}\", \"threshold\": 0, \"notify\": \"http://$receiver/\"}" >/dev/null
}

first_notification() { grep -m 1 "\"alertname\":\"$first_alert\"" "$notifications"; }

# wait_ready NAME ADDRESS
wait_ready() {
  wait_for "$1" 60 answers "$2" || fail "$1 is not ready after 60 s. Its log, $run_dir/$1.log, ends:
$(tail -n 15 "$run_dir/$1.log")"
}

say "Starting (files in $run_dir)"
start_exporter
start receiver "$receiver" "$project/deploy/receiver.pl" "$receiver" "$notifications"
start_nodes
for number in 1 2 3; do wait_ready "node$number" "${nodes[number - 1]}"; done
start_balancer
wait_ready haproxy "$balancer"
wait_for "the first scrape" 60 has_samples || fail "no samples came. See $run_dir/node1.log and $run_dir/node_exporter.log"

cat <<END

Tern      http://$balancer   (balancer; writes and queries)
nodes     ${nodes[*]/#/http://}
scraped   the nodes themselves, and node_exporter at http://$node_exporter (deploy/prometheus.yml)

A first query:
  curl --get $query_url --data-urlencode 'query=$first_query'
  $(ask)

Stop with 'make cluster-down'; data stays in $run_dir until 'make clean-cluster'.

An alert that fires at once (it waits half a minute for others of its group):
END
make_first_alert || fail "the alert was refused. See $run_dir/node1.log"
wait_for "its notification" 90 first_notification || fail "nobody was told. See $run_dir/node*.log"
say "  http://$receiver was told:" "  $(first_notification)"
say "  See it at http://$balancer/; others like it are made by one call, see 'You want to be told' in README.md."
