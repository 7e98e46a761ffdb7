#!/bin/bash
# aioprometheus 23.12.0 estimates the quantiles of a Summary with quantile-python 1.1, which reports far lower ranks than those asked for.
# Expected: of the values 1 to 100, about 50, 90 and 99; the library promises errors of 0.05, 0.01 and 0.001 of the ranks.
# Seen: 27, 45 and 51, in rising and in shuffled order. Of 1 to 10 000 in rising order the 0.99 quantile is 4 952. An alert on it misses slow requests.
# Needs Python 3 with venv. Exits with 1 if that changes.
set -euo pipefail
dir=$(mktemp -d); trap 'rm -rf "$dir"' EXIT
python3 -m venv "$dir"
"$dir/bin/pip" install --quiet --disable-pip-version-check aioprometheus==23.12.0 quantile-python==1.1
"$dir/bin/python" - <<'END'
import random, sys
import aioprometheus

def quantiles(name, values):
    summary = aioprometheus.Summary(name, "Time.")
    for value in values:
        summary.observe({}, value)
    seen = [summary.get({})[quantile] for quantile in (0.5, 0.9, 0.99)]
    print(name, seen)
    return seen

rising = quantiles("rising", range(1, 101))
shuffled = quantiles("shuffled", random.Random(1).sample(range(1, 101), 100))
many = quantiles("many", range(1, 10_001))
sys.exit(0 if rising == shuffled == [27, 45, 51] and many[2] == 4952 else 1)
END
