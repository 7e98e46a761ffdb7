#!/bin/bash
# VictoriaMetrics 1.145.0 turns samples that it had stored and returned correctly into 0, once it merges them with one huge sample of the same series,
# such as a device's "no reading" (the largest float32). Guessed: every sample comes back, with at most its own last digits rounded.
# Seen: 21.5, 0.75, 230 before the merge; 0, 0, 0 after it beside 3.4e38, and 20, 0, 230 beside the largest uint64. The script asks for the merge
# instead of waiting for one. Needs Debian with apt lists, curl and python3. Exits with 1 if that changes.
set -euo pipefail
dir=$(mktemp -d); cd "$dir"; processes=()
trap 'kill "${processes[@]}" 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
mkdir -p lists/partial
mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Created-By: Packages' | sed -n 1p)
echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror sid main" > sources.list
apt=(apt-get -qq -o "Dir::State::lists=$dir/lists" -o "Dir::Cache=$dir" -o "Dir::Etc::sourcelist=$dir/sources.list" -o Dir::Etc::sourceparts=/dev/null -o APT::Sandbox::User=root)
"${apt[@]}" update
"${apt[@]}" download victoria-metrics=1.145.0+ds1-2
for deb in *.deb; do dpkg -x "$deb" .; done

address=127.0.0.1:$(python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])')
usr/bin/victoria-metrics -httpListenAddr "$address" -storageDataPath data &>/dev/null & processes+=($!)
curl -fs --retry 60 --retry-delay 1 --retry-all-errors -o /dev/null "$address/-/ready"

start=$(date -ud 'yesterday 12:00' +%s)
write() { curl -fsS "$address/api/v1/import/prometheus" --data-binary "$1 $2 $((start + $3))000"; }
force() { curl -fsS "$address/internal/force_$1"; sleep 3; }
first_three() {
  for name in float32 uint64; do curl -fsS "$address/api/v1/export" -d "match[]=$name" | grep -oP '"values":\[\K[^,]+,[^,]+,[^],]+'; done | xargs
}
for name in float32 uint64; do write $name 21.5 0; write $name 0.75 15; write $name 230 30; done
force flush; before=$(first_three)
write float32 3.4e38 45; write uint64 18446744073709551615 45
force flush; force merge; after=$(first_three)
echo "before: $before; after: $after"
[[ $before == '21.5,0.75,230 21.5,0.75,230' && $after == '0,0,0 20,0,230' ]]
