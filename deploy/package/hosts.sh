#!/usr/bin/env bash
# Plays what somebody does who has the package and three hosts: Debian 12 with nothing but SSH, each with its own systemd (in a container) and its own
# address (in a network namespace). Prints how long each step took. Needs root, and Debian's debootstrap, systemd-container, openssh-client, prometheus
# and victoria-metrics.
#
# The commands are read from the documents, and each one that stands there has to be run; `tern init` prints those that copy and start.
set -euo pipefail
. "$(dirname "$0")/../common.sh"
. "$(dirname "$0")/documents.sh"

package=$(ls "$target_dir"/package/tern_*.deb) || fail "there is no package: run 'make package'"
portable=$(ls "$target_dir"/package/tern-*-linux-*.tar.gz) || fail "there is no tarball: run 'make package'"
# Made once: Debian's smallest system with systemd and SSH.
base=${TERN_DEBIAN:-$target_dir/debian}
network=10.223.0
names=([1]=a.example b.example c.example d.example)
lab=$(mktemp -d -p "${TMPDIR:-/dev/shm}")
processes=()

leave() {
  set +e
  local process
  # A host's first process takes all others along.
  for process in "${processes[@]}"; do pkill -KILL -P "$process" || kill "$process"; done 2>/dev/null
  # What a failed step has left in the background.
  ip netns pids tern-operator 2>/dev/null | xargs -r kill -KILL
  wait
  for host in 1 2 3 4; do
    umount -l "$lab/host$host/root" 2>/dev/null
    ip netns delete "tern-host$host" 2>/dev/null
  done
  ip netns delete tern-operator 2>/dev/null
  rm -rf "$lab" /etc/netns/tern-operator
}
trap leave EXIT

began=$(date +%s%N)
step() {
  local now
  now=$(date +%s%N)
  printf '%6d.%d s  %s\n' $(((now - began) / 1000000000)) $(((now - began) / 100000000 % 10)) "$1"
  began=$(date +%s%N)
}

# Whoever administrates is in the same network, with a key for the hosts, and has a Prometheus' data. Without a terminal, so that a password is read
# from the input.
operator() {
  (cd "$lab" && exec ip netns exec tern-operator sh -c 'mount --bind "$0" /var/lib/prometheus && exec setsid --wait "$@"' "$lab/prometheus" \
    env PATH="$lab/bin:$PATH" "$@")
}
on() { operator ssh "root@$network.$1" "${@:2}"; }

# The status, once nothing is wrong; with an argument, once it has that line.
until_well() {
  local look
  for look in $(seq 240); do
    if operator tern admin --cluster tern-cluster status >"$lab/status" 2>&1 || { [ -n "${1:-}" ] && grep -q "$1" "$lab/status"; }; then return; fi
    sleep 0.5
  done
  cat "$lab/status"
  fail "the cluster is not well after $look looks"
}

# until_said TEXT: until the status has it.
until_said() {
  local look
  for look in $(seq 240); do
    operator tern admin --cluster tern-cluster status >"$lab/status" 2>&1 || true
    if grep -qF "$1" "$lab/status"; then return; fi
    sleep 0.5
  done
  cat "$lab/status"
  fail "the status does not say '$1' after $look looks"
}

# ask QUERY TIME: the value, from any node that answers.
ask() {
  local node password
  password=$(sed -n 's/^grafana //p' "$lab/tern-cluster/passwords")
  for node in "${names[@]}"; do
    operator curl -sS --fail-with-body --max-time 10 --cacert tern-cluster/ca.pem -u "grafana:$password" --get "https://$node:9201/api/v1/query" \
      --data-urlencode "query=$1" --data-urlencode "time=$2" 2>&1 | tee "$lab/asked" | grep -o '"[0-9.]*"\]' | tr -d '"]' && return
  done
}

make_operator() {
  mkdir -p "$lab"/{bin,prometheus,target/release}
  ln -s "$tern" "$lab/target/release/tern"
  # For curl in documents: what is refused, fails.
  printf 'silent\nshow-error\nfail-with-body\n' >"$lab/.curlrc"
  tar -xf "$portable" -C "$lab"
  ln -s "$lab"/tern-*/tern "$lab/bin/tern"
  ssh-keygen -q -t ed25519 -N '' -f "$lab/key"
  printf 'IdentityFile %s/key\nStrictHostKeyChecking no\nUserKnownHostsFile /dev/null\nLogLevel ERROR\nConnectTimeout 5\n' "$lab" >"$lab/ssh_config"
  for tool in ssh scp; do
    printf '#!/bin/sh\nexec %s -F %s/ssh_config "$@"\n' "$(command -v "$tool")" "$lab" >"$lab/bin/$tool"
    chmod +x "$lab/bin/$tool"
  done
}

make_base() {
  [ -e "$base/complete" ] && return
  rm -rf "$base"
  debootstrap --variant=minbase --include=systemd,systemd-sysv,dbus,openssh-server,iproute2 bookworm "$base" >"$lab/debootstrap.log" 2>&1 ||
    impossible "debootstrap: $(tail -n 3 "$lab/debootstrap.log")"
  touch "$base/complete"
}

# This machine cannot have hosts. CI goes on without them, and says so.
impossible() {
  [ "${HOSTS_TESTS:-}" = always ] || fail "$1"
  say "The packages were not tried on hosts: $1"
  exit 0
}

check_machine() {
  mkdir -p "$lab/try"/{lower,upper,work,root}
  mount -t overlay overlay -o "lowerdir=$lab/try/lower,upperdir=$lab/try/upper,workdir=$lab/try/work" "$lab/try/root" 2>"$lab/why" ||
    impossible "$(cat "$lab/why")"
  umount "$lab/try/root"
  ip netns add tern-operator 2>"$lab/why" || impossible "$(cat "$lab/why")"
}

# say_hosts: what /etc/hosts has.
say_hosts() {
  local host
  printf '127.0.0.1 localhost victoria\n'
  for host in "${!names[@]}"; do printf '%s %s\n' "$network.$host" "${names[host]}"; done
}

make_network() {
  mkdir -p /etc/netns/tern-operator
  say_hosts >/etc/netns/tern-operator/hosts
  operator ip link add tern0 type bridge
  operator ip address add "$network.254/24" dev tern0
  operator ip link set tern0 up
  operator ip link set lo up
}

# boot NUMBER: a fresh host on the network, with the operator's key.
boot() {
  local host=$lab/host$1 namespace=tern-host$1
  mkdir -p "$host"/{upper,work,root}
  mount -t overlay overlay -o "lowerdir=$base,upperdir=$host/upper,workdir=$host/work" "$host/root"
  install -d -m 700 "$host/root/root/.ssh"
  install -m 600 "$lab/key.pub" "$host/root/root/.ssh/authorized_keys"
  say_hosts >"$host/root/etc/hosts"
  ip netns add "$namespace"
  ip link add "host$1" netns tern-operator type veth peer name eth0 netns "$namespace"
  operator ip link set "host$1" master tern0 up
  ip netns exec "$namespace" ip address add "$network.$1/24" dev eth0
  ip netns exec "$namespace" ip link set eth0 up
  ip netns exec "$namespace" ip link set lo up
  systemd-nspawn --quiet --register=no --keep-unit --machine="tern-host$1" --directory="$host/root" \
    --network-namespace-path="/run/netns/$namespace" --boot >"$host/console" 2>&1 </dev/null &
  processes+=($!)
}

# copy_to NUMBER: the package, once the host answers.
copy_to() {
  local second
  for second in $(seq 120); do
    on "$1" true 2>/dev/null && break
    sleep 1
  done
  operator scp "$package" "root@${names[$1]}:"
}

# Runs the commands that `tern init` printed.
start_nodes() { grep '^  scp' "$lab/said" >"$lab/commands" && operator sh -e "$lab/commands" 2>"$lab/started" || fail "$(cat "$lab/started")"; }

# serve NAME COMMAND…: a server of the operator's, in the background.
serve() {
  operator "${@:2}" >"$lab/$1.log" 2>&1 &
  processes+=($!)
}

# A Prometheus that scrapes itself and writes to the cluster, by the file that `tern init` made for it.
start_prometheus() {
  {
    printf 'global: {scrape_interval: 1s}\nscrape_configs:\n  - {job_name: demo, static_configs: [{targets: ["127.0.0.1:9090"]}]}\n'
    sed "s,ca_file: ,&$lab/tern-cluster/," "$lab/tern-cluster/prometheus.yml"
  } >"$lab/prometheus.yml"
  serve prometheus prometheus --config.file="$lab/prometheus.yml" --storage.tsdb.path="$lab/prometheus/data" --web.listen-address=127.0.0.1:9090
}

# same BEFORE AFTER: two numbers of samples.
same() { [ -n "$1" ] && [ "$1" = "$2" ] || { cat "$lab/asked"; fail "$1 samples were there, $2 are"; }; }

# Samples of the last hours as other systems keep them: a minute apart, 100 of them.
make_history() {
  local minute now
  now=$(date +%s)
  for minute in $(seq 100); do printf '%s{} %s %s\n' "$1" "$minute" "$((now - 7200 + minute * 60))"; done
  echo '# EOF'
}

imported='sum(count_over_time(from_prometheus[3h])) + sum(count_over_time(from_victoria[3h]))'
import_others() {
  make_history from_prometheus >"$lab/history"
  promtool tsdb create-blocks-from openmetrics "$lab/history" "$lab/prometheus/metrics2" >/dev/null
  serve victoria victoria-metrics -storageDataPath="$lab/victoria" -httpListenAddr=127.0.0.1:8428
  make_history from_victoria | sed '$d; s/$/000/' >"$lab/history"
  until operator curl -fsS -T "$lab/history" -X POST http://victoria:8428/api/v1/import/prometheus 2>/dev/null; do sleep 0.5; done
  operator curl -fsS http://victoria:8428/internal/force_flush
  documented deploy/README.md 'tern import --cluster tern-cluster /var' >"$lab/imported"
  documented deploy/README.md 'tern import --cluster tern-cluster http' >>"$lab/imported"
  same 200 "$(ask "$imported" "$(date +%s)")"
}

# What README shows on one machine, without packages.
try_locally() {
  export TERN=$tern TERN_RUN_DIR=$lab/run
  mkdir "$lab/run"
  serves README.md 'target/release/tern server' 127.0.0.1:9201
  operator make -C "$project" cluster >"$lab/up" || fail "make cluster: $(tail -n 5 "$lab/up")"
  documented README.md 'curl --get http://127.0.0.1:9200/api/v1/query' | grep -q '"value"'
  kill -KILL "$(cut -d' ' -f1 "$lab/run/node1.pid")"
  documented README.md 'curl --get http://127.0.0.1:9200/api/v1/query' | grep -q '"value"'
  documented README.md 'curl http://127.0.0.1:9200/ingest/metrics'
  documented README.md 'curl --get http://127.0.0.1:9200/query/instant' | grep -q '"value":10,'
  documented README.md 'curl http://127.0.0.1:9200/alerts/rules' | grep -q ruleId
  documented deploy/README.md 'curl --get http://127.0.0.1:9200/query/range' | grep -q '12.5'
  documented deploy/README.md 'curl http://127.0.0.1:9200/alerts/rules' | grep -q ruleId
  operator curl -fsS --get http://127.0.0.1:9200/api/v1/export -d 'match[]=http_requests' | gzip >"$lab/lines.json.gz"
  documented deploy/README.md "curl -H 'content-encoding: gzip'"
  operator make -C "$project" cluster-down >/dev/null
  unset TERN TERN_RUN_DIR
}

check_machine
make_base
step "Debian for the hosts (made once)"
make_operator
make_network
for host in 1 2 3 4; do boot "$host"; done
step "four hosts boot"
installing=()
for host in 1 2 3 4; do
  { copy_to "$host" && documented deploy/README.md 'apt install' "$host" >/dev/null; } &
  installing+=($!)
done
for process in "${installing[@]}"; do wait "$process"; done
step "the hosts have the package"
documented deploy/README.md 'tern init a.example' >"$lab/said"
start_nodes
until_well
documented deploy/README.md 'tern admin --cluster tern-cluster status'
step "a cluster with TLS and accounts is up"

start_prometheus
until [ -n "$(ask 'count_over_time(up{job="demo"}[1h]) > 5' "$(date +%s)")" ]; do sleep 1; done
# A query that is not known to be quick runs on a thread of low priority, which then stays for ten seconds.
ask 'max_over_time(up[10m:1s])' "$(date +%s)" >/dev/null
on 1 'cut -d" " -f19 /proc/$(systemctl show --value --property MainPID tern)/task/*/stat 2>/dev/null | grep -qx 5' ||
  fail 'no thread has a low priority; see SystemCallFilter in tern.service'
runtime=$(operator curl -sS --cacert tern-cluster/ca.pem -u "grafana:$(sed -n 's/^grafana //p' "$lab/tern-cluster/passwords")" \
  "https://${names[1]}:9201/api/v1/status/runtimeinfo")
[[ $runtime == *"\"hostname\":\"$(on 1 uname -n)\""* ]] ||
  fail 'the node does not know its host name; see ProcSubset in tern.service: '"$runtime"
step "a Prometheus writes, and its samples are answered"

on 3 'kill -KILL $(systemctl show --value --property MainPID tern); systemctl disable --quiet --now tern'
documented deploy/README.md 'tern init --add d.example --instead-of 3' >"$lab/said"
start_nodes
until operator tern admin --cluster tern-cluster members | grep -q "${names[4]}"; do sleep 1; done
operator tern admin --cluster tern-cluster replace 3 4 >/dev/null
until_well
step "a dead node is replaced"

# There is no earlier release yet, so the same package is installed again: this tries the package's scripts and the rolling restart.
for host in 1 2 4; do
  on "$host" apt-get install -y --reinstall "./$(basename "$package")" >"$lab/apt$host" 2>&1 || fail "host $host: $(tail -n 5 "$lab/apt$host")"
  until_well
done
step "all nodes are upgraded, one after the other"

# Host 2 gets a small disk, and something else fills it.
on 2 'systemctl stop tern && cp -a /var/lib/tern /root/data && mount -t tmpfs -o size=800m small /var/lib/tern && cp -a /root/data/. /var/lib/tern &&
  rm -r /root/data && systemctl start tern'
until_well
on 2 'fallocate -l $(($(df --output=avail -m /var/lib/tern | tail -n 1) - 150))M /var/lib/tern/other'
until_said 'storage.free_bytes_min (now'
grep -q 'Node 2 takes no writes' "$lab/status"
on 2 'echo TERN_STORAGE_FREE_BYTES_MIN=50MiB >>/etc/default/tern && systemctl restart tern'
until_well
on 2 'rm /var/lib/tern/other'
step "a disk runs full, and the remedy that status names helps"

# A certificate for the key of node 2 that expired yesterday.
operator openssl req -new -key tern-cluster/node-2/node.key -subj /CN=node-2 -addext subjectAltName=DNS:node-2.tern -out node.csr
operator openssl x509 -req -in node.csr -copy_extensions copy -CA tern-cluster/authority/nodes.pem -CAkey tern-cluster/authority/nodes.key -days -1 -out node.pem
operator scp node.pem "root@${names[2]}:/etc/tern/"
until_said 'certificate of node 2 (tls.node_certificate) has expired'
on 2 'systemctl restart --no-block tern'
until_said 'Node 2 does not answer'
grep -q 'has expired' "$lab/status"
operator tern init --renew >"$lab/said"
start_nodes
until_well
step "a node's certificate expires, and all are renewed"

import_others
step "the data of another Prometheus and of a VictoriaMetrics is imported"

for command in 'systemctl status' 'journalctl -u tern -n' "journalctl -u tern | grep 'readiness" 'head /proc/pressure' 'journalctl -u tern | grep -E' 'journalctl -k' \
  'du -xsh' "journalctl -u tern | grep -i 'slow" timedatectl 'tern check config'; do
  documented deploy/runbook.md "$command" 1 >"$lab/answer"
done
documented deploy/runbook.md 'tern admin --cluster tern-cluster status' >/dev/null
sed -n 's/^grafana //p' "$lab/tern-cluster/passwords" | documented deploy/runbook.md 'curl --cacert' | grep -q seriesCountByMetricName
step "the runbook's commands answer"

counted='sum(count_over_time(prometheus_http_request_duration_seconds_bucket{job="demo"}[1h])) + '"$imported"
# Prometheus may still be sending the last seconds.
now=$(($(date +%s) - 20))
written=$(ask "$counted" "$now") || fail "no samples are there to be backed up"
documented deploy/README.md 'tern backup' >/dev/null
step "the samples are backed up"

# The new cluster has other passwords, and `tern admin status` would rightly report that Prometheus is denied.
ip netns pids tern-operator | xargs -r kill -KILL
for host in 1 2 4; do on "$host" 'systemctl disable --now tern; rm -rf /var/lib/tern/* /etc/tern/*'; done
mv "$lab/tern-cluster" "$lab/destroyed"
operator tern init "${names[1]}" "${names[2]}" "${names[4]}" >"$lab/said"
start_nodes
until_well
step "the cluster is destroyed, and a new one is up"
documented deploy/README.md 'tern restore' >/dev/null
restored=$(ask "$counted" "$now") || fail "no samples were restored"
same "$written" "$restored"
step "all $restored counted samples are there again"

# Node 3 of the new cluster is on the fourth host.
on 3 'rm -rf /var/lib/tern/* /etc/tern/*'
on 4 'systemctl disable --quiet --now tern; tar -C /var/lib/tern -c . && rm -rf /var/lib/tern/*' | on 3 'tar -C /var/lib/tern -x'
documented deploy/README.md 'tern move' >"$lab/said"
start_nodes
until_well
grep -q "${names[3]}:9201" "$lab/status" || fail "node 3 has not moved: $(cat "$lab/status")"
step "a node moves to another host with its data"

for host in 2 3; do on "$host" 'systemctl disable --quiet --now tern; rm -rf /var/lib/tern/*'; done
for command in 'systemctl stop' 'runuser -u tern -- tern recover --dry-run' 'runuser -u tern -- tern recover --config' 'systemctl start'; do
  documented deploy/runbook.md "$command" 1 >"$lab/answer"
done
same "$written" "$(ask "$counted" "$now")"
step "two of three disks are lost, and the third is a cluster again"
for host in 2 3; do
  operator tern init --add "${names[host]}" --instead-of "$host" >"$lab/said"
  start_nodes
  until operator tern admin --cluster tern-cluster replace "$host" $((host + 2)) >/dev/null 2>&1; do sleep 1; done
done
until operator tern admin --cluster tern-cluster status | [ "$(awk '$3 == "ready" && $7 == 4' | wc -l)" = 3 ]; do sleep 1; done
step "two new nodes have joined it, and hold every shard"

try_locally
step "a cluster on one machine does what README says"

block_of deploy/README.md Watchdog >"$lab/alertmanager.yml"
documented deploy/README.md 'tern check alertmanager' >/dev/null
serves deploy/README.md 'tern server --data-dir' 127.0.0.1:9201
mv "$lab/tern-cluster" "$lab/restored"
documented deploy/README.md 'tern init --here' >/dev/null
mv "$lab/tern-cluster" "$lab/here"
documented deploy/README.md 'tern init --alias' >/dev/null
documented deploy/README.md 'openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 3650'
documented deploy/README.md 'openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 365 '
check_all_were_run
step "every other command of the documents was run"
