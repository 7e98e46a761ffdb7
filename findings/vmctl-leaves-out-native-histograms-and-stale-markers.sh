#!/bin/bash
# vmctl 1.145.0 migrates a snapshot of Prometheus 3.5.3 without its native histograms, warns of nothing, and exits with 0. Stale markers are lost too,
# so series that had ended go on in VictoriaMetrics. Guessed: histograms are converted or named as skipped, and a series ends where it did.
# Seen: "Import finished!"; the histogram has 1 series in Prometheus and 0 in VictoriaMetrics; the ended series 0 and 1.
# Needs Debian with apt lists, curl and python3. Exits with 1 if that changes.
set -euo pipefail
dir=$(mktemp -d); cd "$dir"; processes=()
trap 'kill "${processes[@]}" 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
mkdir -p lists/partial
mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Created-By: Packages' | sed -n 1p)
echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror sid main" > sources.list
apt=(apt-get -qq -o "Dir::State::lists=$dir/lists" -o "Dir::Cache=$dir" -o "Dir::Etc::sourcelist=$dir/sources.list" -o Dir::Etc::sourceparts=/dev/null -o APT::Sandbox::User=root)
"${apt[@]}" update
"${apt[@]}" download victoria-metrics=1.145.0+ds1-2 prometheus=3.5.3+ds1-6
for deb in *.deb; do dpkg -x "$deb" .; done

read -r prometheus victoria < <(python3 -c 'import socket; s = [socket.create_server(("127.0.0.1", 0)) for _ in range(2)]; print(*("127.0.0.1:%d" % one.getsockname()[1] for one in s))')
echo '{}' > empty.yml
usr/bin/prometheus --config.file empty.yml --storage.tsdb.path data --web.listen-address "$prometheus" --web.enable-remote-write-receiver --web.enable-admin-api \
  --enable-feature native-histograms &>/dev/null & processes+=($!)
usr/bin/victoria-metrics -httpListenAddr "$victoria" -storageDataPath victoria &>/dev/null & processes+=($!)
for address in "$prometheus" "$victoria"; do curl -fs --retry 60 --retry-delay 1 --retry-all-errors -o /dev/null "$address/-/ready"; done

start=$(($(date +%s) - 600))
python3 - "${start}000" > request <<'PYTHON'
import struct, sys
def varint(n): return bytes([n]) if n < 128 else bytes([n & 127 | 128]) + varint(n >> 7)
def integer(field, n): return varint(field << 3) + varint(n)
def double(field, bits): return varint(field << 3 | 1) + bits
def message(field, body): return varint(field << 3 | 2) + varint(len(body)) + body
def series(name, samples): return message(1, message(1, message(1, b"__name__") + message(2, name)) + samples)
start, one, stale = int(sys.argv[1]), struct.pack("<d", 1), struct.pack("<Q", 0x7FF0000000000002)
body = series(b"ended", message(2, double(1, one) + integer(2, start)) + message(2, double(1, stale) + integer(2, start + 60_000)))
# One observation of 1: count, sum, a span of one bucket, its count in zigzag form.
body += series(b"latency", message(4, integer(1, 1) + double(3, one) + message(11, integer(2, 1)) + integer(12, 2) + integer(15, start)))
# Snappy, as one literal.
sys.stdout.buffer.write(varint(len(body)) + bytes([0xF0, len(body) - 1]) + body)
PYTHON
curl -fsS "$prometheus/api/v1/write" -H 'Content-Type: application/x-protobuf' -H 'Content-Encoding: snappy' --data-binary @request
curl -fsS -X POST -o /dev/null "$prometheus/api/v1/admin/tsdb/snapshot"
usr/bin/vmctl prometheus -s --disable-progress-bar --prom-snapshot data/snapshots/* --vm-addr "http://$victoria" &> vmctl.log
curl -fsS "$victoria/internal/force_flush"; sleep 2

count() {
  curl -fsSG "$1/api/v1/query" --data-urlencode "query={__name__=~\"$2.*\"}" -d "time=$((start + 90))" |
    python3 -c 'import json, sys; print(len(json.load(sys.stdin)["data"]["result"]))'
}
seen="histogram $(count "$prometheus" latency) $(count "$victoria" latency), ended $(count "$prometheus" ended) $(count "$victoria" ended)"
echo "series in Prometheus and in VictoriaMetrics: $seen"
[[ $seen == 'histogram 1 0, ended 0 1' ]] && grep 'Import finished' vmctl.log && ! grep -iE 'warn|error|histogram' vmctl.log
