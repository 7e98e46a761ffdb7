#!/bin/bash
# Alertmanager 0.33.1 takes `match_re: {team: ""}` (alerts without that label), but shows it in its API in a form that it does not read itself.
# So `amtool config routes` and `amtool config routes test` fail against that server, for all routes. Expected: they print the tree, as for the file.
# Seen: with --config.file the tree; with --alertmanager.url `amtool: error: invalid regexp value for "team"`.
# Needs Debian with apt lists, curl, python3, and root (Debian's build looks for its files in /usr/share). Exits with 1 if that changes.
set -euo pipefail
dir=$(mktemp -d); cd "$dir"; server=''
trap '[ -z "$server" ] || kill "$server"; wait; rm -rf "$dir"' EXIT
mkdir -p lists/partial
mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Created-By: Packages' | sed -n 1p)
echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror sid main" > sources.list
apt=(apt-get -qq -o "Dir::State::lists=$dir/lists" -o "Dir::Cache=$dir" -o "Dir::Etc::sourcelist=$dir/sources.list" -o Dir::Etc::sourceparts=/dev/null -o APT::Sandbox::User=root)
"${apt[@]}" update
"${apt[@]}" download prometheus-alertmanager=0.33.1-5
dpkg -x ./*.deb .

port=$(python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])')
printf '%s\n' 'route: {receiver: all, routes: [{match_re: {team: ""}, receiver: unowned}]}' 'receivers: [{name: all}, {name: unowned}]' > config.yml
unshare -m bash -c 'mount --bind usr/share /usr/share && exec usr/bin/prometheus-alertmanager "$@"' - \
  --config.file config.yml --storage.path data --web.listen-address "127.0.0.1:$port" --cluster.listen-address '' &>/dev/null & server=$!
for _ in $(seq 120); do curl -fs "http://127.0.0.1:$port/api/v2/status" >/dev/null && break; sleep 0.5; done

of_file=$(usr/bin/amtool config routes test --config.file config.yml alertname=A 2>&1 || true)
of_server=$(usr/bin/amtool config routes test --alertmanager.url "http://127.0.0.1:$port" alertname=A 2>&1 || true)
printf 'file:   %s\nserver: %s\n' "$of_file" "$of_server"
[[ $of_file == *unowned && $of_server == *'invalid regexp value for "team"'* ]] || exit 1
