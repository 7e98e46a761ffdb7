#!/bin/bash
# vmagent 1.145.0 changes scraped values in their last binary digit when the page writes them with an exponent, as Go's client library does.
# A whole number of bytes becomes a fraction, so `== 21479424` finds nothing. Expected: it forwards the number that Prometheus 3.5.3 reads.
# Seen, for the line `heap_bytes 2.1479424e+07`: scraped by Prometheus 21479424, through vmagent into the same Prometheus 21479423.999999996.
# Needs Debian with apt lists, curl and python3. Exits with 1 if that changes.
set -euo pipefail
dir=$(mktemp -d); cd "$dir"; processes=()
trap 'kill "${processes[@]}" 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
mkdir -p lists/partial page
mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Created-By: Packages' | sed -n 1p)
echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror sid main" > sources.list
apt=(apt-get -qq -o "Dir::State::lists=$dir/lists" -o "Dir::Cache=$dir" -o "Dir::Etc::sourcelist=$dir/sources.list" -o Dir::Etc::sourceparts=/dev/null -o APT::Sandbox::User=root)
"${apt[@]}" update
"${apt[@]}" download victoria-metrics=1.145.0+ds1-2 prometheus=3.5.3+ds1-6
for deb in *.deb; do dpkg -x "$deb" .; done

read -r page agent server < <(python3 -c 'import socket; s = [socket.create_server(("127.0.0.1", 0)) for _ in range(3)]; print(*(one.getsockname()[1] for one in s))')
echo 'heap_bytes 2.1479424e+07' > page/metrics.txt
for job in direct vmagent; do
  echo "scrape_configs: [{job_name: $job, scrape_interval: 2s, metrics_path: /metrics.txt, static_configs: [{targets: ['127.0.0.1:$page']}]}]" > $job.yml
done
python3 -m http.server --bind 127.0.0.1 --directory page "$page" &>/dev/null & processes+=($!)
usr/bin/prometheus --config.file direct.yml --storage.tsdb.path data --web.listen-address "127.0.0.1:$server" --web.enable-remote-write-receiver &>/dev/null & processes+=($!)
usr/bin/vmagent -httpListenAddr "127.0.0.1:$agent" -promscrape.config vmagent.yml -remoteWrite.forcePromProto -remoteWrite.url "http://127.0.0.1:$server/api/v1/write" &>/dev/null & processes+=($!)

value() {
  for _ in $(seq 120); do
    curl -sG "http://127.0.0.1:$server/api/v1/query" --data-urlencode "query=heap_bytes{job=\"$1\"}" | grep -oP ',"\K[0-9.]+(?="\])' && return
    sleep 1
  done
}
direct=$(value direct); forwarded=$(value vmagent)
echo "scraped by Prometheus: $direct; through vmagent: $forwarded"
[[ $direct == 21479424 && $forwarded == 21479423.999999996 ]]
