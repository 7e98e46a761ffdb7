#!/usr/bin/env bash
# The page's tests: its units, then Debian's Chromium in front of real clusters. Where Chromium or Node is missing they are left out, but not
# with PAGE_TESTS=always, as CI has it. Arguments go to vitest: names of files, or `--project budgets`.
set -euo pipefail
cd "$(dirname "$0")"
PATH=$PATH:/usr/sbin

missing=
for program in chromium haproxy npm; do command -v "$program" >/dev/null || missing+=" $program"; done
if [ -n "$missing" ]; then
  echo "The page was not tested, for want of$missing (apt-get install chromium haproxy nodejs npm)"
  [ "${PAGE_TESTS:-}" != always ]
  exit
fi

# Debian 12 has Node 18.
if ! node -e 'process.exit(parseInt(process.versions.node) >= 26 ? 0 : 1)'; then
  exec npm exec --yes --package=node@26 -- bash ./test.sh "$@"
fi

if [ ! node_modules/.package-lock.json -nt package-lock.json ] && ! npm ci --no-audit --no-fund; then
  echo 'The page was not tested: npm could not install what its tests need'
  [ "${PAGE_TESTS:-}" != always ]
  exit
fi
[ $# -gt 0 ] || set -- --project units --project browser
exec node_modules/.bin/vitest run "$@"
