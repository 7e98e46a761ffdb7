#!/usr/bin/env bash
# Unpacks Prometheus, Alertmanager and VictoriaMetrics of Debian unstable into DIR/usr/bin, without installing them: bench/peers.sh DIR
# The packages of Debian 12 are of 2022. Remove DIR to get newer ones. Without apt, the programs in PATH are used.
# Alertmanager needs the templates of the installed package.
set -euo pipefail
directory=$(realpath -m "${1:?usage: bench/peers.sh DIR}")
keyring=/usr/share/keyrings/debian-archive-keyring.gpg
[ ! -x "$directory/usr/bin/victoria-metrics" ] || [ ! -x "$directory/usr/bin/prometheus-alertmanager" ] || exit 0
mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Created-By: Packages' 'Origin: Debian' 'Label: Debian' 2>/dev/null | sed -n 1p) || true
if [ -z "$mirror" ] || [ ! -f "$keyring" ]; then
    echo "no Debian mirror is known (apt-get update), so the peers are taken from PATH" >&2
    exit 0
fi
mkdir -p "$directory"/apt/{lists/partial,cache/archives/partial}
cd "$directory"
echo "deb [signed-by=$keyring] $mirror sid main" > apt/sources.list
options=(-qq -o "Dir::State::lists=$directory/apt/lists" -o "Dir::Cache=$directory/apt/cache" -o "Dir::Etc::sourcelist=$directory/apt/sources.list"
    -o Dir::Etc::sourceparts=/dev/null -o "APT::Sandbox::User=$(id -un)")
apt-get "${options[@]}" update
apt-get "${options[@]}" download prometheus prometheus-alertmanager victoria-metrics
for package in *.deb; do
    dpkg -x "$package" .
    echo "${package%_*}"
done
rm -r ./*.deb apt
