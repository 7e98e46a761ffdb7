#!/usr/bin/env bash
# Unpacks Prometheus and Alertmanager of Debian's newest suite into DIR/usr/bin without installing them: todays-peers.sh DIR
# They run on Debian 12; Alertmanager needs the templates of the installed package. SUITE names another suite than sid.
set -euo pipefail
dir=$(realpath -m "${1:?a folder}")
mkdir -p "$dir"/apt/{lists/partial,cache/archives/partial}
cd "$dir"
mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Created-By: Packages' 'Label: Debian' | sed -n 1p)
[ -n "$mirror" ] || { echo 'apt knows no mirror of Debian: run apt-get update first' >&2; exit 1; }
echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror ${SUITE:-sid} main" >apt/sources.list
options=(-qq -o "Dir::State::lists=$dir/apt/lists" -o "Dir::Cache=$dir/apt/cache" -o "Dir::Etc::sourcelist=$dir/apt/sources.list"
  -o Dir::Etc::sourceparts=/dev/null -o "APT::Sandbox::User=$(id -un)")
apt-get "${options[@]}" update
apt-get "${options[@]}" download prometheus prometheus-alertmanager
for package in *.deb; do dpkg -x "$package" .; done
rm ./*.deb
