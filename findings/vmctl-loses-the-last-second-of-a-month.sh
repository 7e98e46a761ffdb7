#!/bin/bash
# vmctl 1.145.0 in mode vm-native leaves out the samples after 23:59:59.000 on the last day of a month, warns of nothing, and exits with 0.
# That is with --vm-native-step-interval=month, the default. With "day" it sends a sample at midnight twice.
# Guessed: every sample arrives once, whatever the step.
# Seen for samples 1 to 5 at 23:59:59.000, 59.001, 59.999, 00:00:00.000 and 00.001: "1 4 5" by month and by default, "1 2 3 4 4 5" by day.
# Needs Debian with apt lists, curl and python3. Exits with 1 if that changes.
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

source=$(python3 -c 'import socket; print("127.0.0.1:%d" % socket.create_server(("127.0.0.1", 0)).getsockname()[1])')
usr/bin/victoria-metrics -httpListenAddr "$source" -storageDataPath source -retentionPeriod 100y &>/dev/null & processes+=($!)
curl -fs --retry 60 --retry-delay 1 --retry-all-errors -o /dev/null "$source/-/ready"
target=$(python3 -c 'import socket; print("127.0.0.1:%d" % socket.create_server(("127.0.0.1", 0)).getsockname()[1])')
usr/bin/victoria-metrics -httpListenAddr "$target" -storageDataPath target -retentionPeriod 100y &>/dev/null & processes+=($!)
curl -fs --retry 60 --retry-delay 1 --retry-all-errors -o /dev/null "$target/-/ready"

midnight=$(date -ud 2026-12-01 +%s000); value=0
for distance in -1000 -999 -1 0 1; do echo "orders $((++value)) $((midnight + distance))"; done | curl -fsS "$source/api/v1/import/prometheus" --data-binary @-
sleep 2; curl -fsS "$source/internal/force_flush"; sleep 2

migrate() {
  usr/bin/vmctl vm-native -s --disable-progress-bar --vm-native-src-addr "http://$source" --vm-native-dst-addr "http://$target" --vm-native-disable-binary-protocol \
    --vm-native-filter-time-start 2026-11-29T00:00:00Z --vm-native-filter-time-end 2026-12-03T00:00:00Z "$@" &>> vmctl.log
}
migrate --vm-extra-label step=month --vm-native-step-interval month
migrate --vm-extra-label step=day --vm-native-step-interval day
migrate --vm-extra-label step=default
sleep 2; curl -fsS "$target/internal/force_flush"; sleep 2

values() { curl -fsS "$target/api/v1/export/csv" -d format=__value__ -d "match[]=orders{step=\"$1\"}" | sed -n '/^[0-9]/p' | sort -n | xargs; }
seen="month $(values month), day $(values day), default $(values default)"
echo "$seen"
[[ $seen == 'month 1 4 5, day 1 2 3 4 4 5, default 1 4 5' ]] && ! grep -iE 'warn|error' vmctl.log
