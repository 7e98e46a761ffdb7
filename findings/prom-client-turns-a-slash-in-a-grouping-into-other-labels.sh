#!/bin/bash
# prom-client 15.1.3 (npm) writes a slash in a grouping's value as %2F. The Pushgateway reads that as a slash between labels; it wants NAME@base64, which
# the clients for Go and Python send. Expected: a group with branch="feature/login/form".
# Seen with Pushgateway 1.11.2: the push succeeds, and the group is branch="feature", login="form". With branch "feature/login" the push fails with 400.
# Needs Debian with apt lists, curl, node and npm. Exits with 1 if that changes.
set -euo pipefail
dir=$(mktemp -d); cd "$dir"; processes=()
trap 'kill "${processes[@]}" 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
mkdir -p lists/partial
mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Created-By: Packages' | sed -n 1p)
echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror sid main" > sources.list
apt=(apt-get -qq -o "Dir::State::lists=$dir/lists" -o "Dir::Cache=$dir" -o "Dir::Etc::sourcelist=$dir/sources.list" -o Dir::Etc::sourceparts=/dev/null -o APT::Sandbox::User=root)
"${apt[@]}" update
"${apt[@]}" download prometheus-pushgateway=1.11.2-1
dpkg -x ./*.deb .
npm install --silent --ignore-scripts --prefix . prom-client@15.1.3

gateway=127.0.0.1:$(node -e 'const s = require("net").createServer().listen(0, "127.0.0.1", () => { console.log(`${s.address().port}`); s.close() })')
usr/bin/prometheus-pushgateway --web.listen-address "$gateway" --persistence.file= &>/dev/null & processes+=($!)
curl -fs --retry 60 --retry-delay 1 --retry-connrefused "http://$gateway/-/ready" > /dev/null

push() {
  node -e 'const client = require("prom-client"), [gateway, branch] = process.argv.slice(1)
    new client.Gauge({name: "build_seconds", help: "Time."}).set(7)
    new client.Pushgateway(`http://${gateway}`).push({jobName: "ci", groupings: {branch}}).then(() => console.log("pushed"), (error) => console.log(error.message))' "$gateway" "$1"
}
two=$(push feature/login/form); one=$(push feature/login)
stored=$(curl -fs "http://$gateway/metrics" | grep ^build_seconds)
printf '%s\n' "feature/login/form: $two" "feature/login: $one" "stored: $stored"
[[ $two == pushed && $one == *"status 400"* && $stored == 'build_seconds{branch="feature",instance="",job="ci",login="form"} 7' ]]
