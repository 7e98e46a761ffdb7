#!/usr/bin/env bash
# Installs Grafana's libraries and runs them against three nodes of the binary TERN.
set -euo pipefail
TERN=$(realpath "${TERN:?the binary}")
cd "$(dirname "$0")"

# Debian 12 has Node 18.
if ! node -e 'process.exit(parseInt(process.versions.node) >= 26 ? 0 : 1)'; then
  exec npm exec --yes --package=node@26 -- bash ./test.sh
fi
[ node_modules/.package-lock.json -nt package-lock.json ] || npm ci --legacy-peer-deps --ignore-scripts --no-audit --no-fund --loglevel=error
exec node data-source.test.cjs
