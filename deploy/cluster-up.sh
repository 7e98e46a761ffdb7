#!/usr/bin/env bash
# Starts three nodes that scrape a node_exporter and themselves, and a load balancer; then an alert rule for targets that are down, and a test
# notification to a receiver. What runs already stays as it is.
set -euo pipefail
. "$(dirname "$0")/common.sh"
mkdir -p "$run_dir"

[ -x "$tern" ] || fail "$tern is not there: run 'make cluster', which builds it"

# Debian's servers are in /usr/sbin, which is not in every user's path.
PATH=$PATH:/usr/sbin
query_url=http://$balancer/api/v1/query
first_query='node_load1{job="node"}'
rules_url=http://$balancer/alerts/rules
test_alert='Test notification'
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

ask() { curl -fsS --max-time 5 --get "$query_url" --data-urlencode "query=$1"; }

# Most graphs of the page are rates, which need two samples.
has_two_scrapes() { ask 'count_over_time(node_load1{job="node"}[30s]) > 1' | grep -q '"value":'; }

rule_id() { curl -fsS --max-time 5 "$rules_url" | grep -o "\"name\":\"$1\"[^}]*\"ruleId\":\"[^\"]*" | sed 's/.*"//'; }

# add_rule NAME FIELDS: unless there is one of that name.
add_rule() {
  rule_id "$1" >/dev/null || curl -fsS --max-time 5 "$rules_url" -d "{\"name\": \"$1\", $2, \"notify\": \"http://$receiver/\"}" >/dev/null ||
    fail "the rule '$1' was refused. See $run_dir/node1.log"
}

remove_test_alert() { curl -fsS --max-time 5 -X DELETE "$rules_url/$(rule_id "$test_alert")" >/dev/null; }

test_notification() { grep -m 1 "\"alertname\":\"$test_alert\"" "$notifications"; }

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
wait_for "two scrapes" 60 has_two_scrapes || fail "no samples came. See $run_dir/node1.log and $run_dir/node_exporter.log"

cat <<END

Tern      http://$balancer   (balancer: the web page, writes and queries)
nodes     ${nodes[*]/#/http://}
scraped   the nodes themselves, and node_exporter at http://$node_exporter (deploy/prometheus.yml)

A first query:
  curl --get $query_url --data-urlencode 'query=$first_query'
  $(ask "$first_query")

Stop with 'make cluster-down'; data stays in $run_dir until 'make clean-cluster'.

A test alert (it waits half a minute for others of its group):
END
add_rule 'Target down' '"expr": "up == 0", "for": "15s"'
if ! test_notification >/dev/null 2>&1; then
  add_rule "$test_alert" '"expr": "vector(1) > 0", "annotations": {"summary": "Nothing is wrong. make cluster removes this alert once it is delivered."}'
  trap remove_test_alert EXIT
  wait_for "its notification" 90 test_notification || fail "nobody was told. See $run_dir/node*.log"
fi
say "  http://$receiver was told:" "  $(test_notification)"
say "  The test alert is removed. The rule 'Target down' stays, and fires when you kill a node. For your own, see 'You want to be told' in README.md."
