#!/usr/bin/env bash
# For each bug of tests/seeded_bugs.txt: patches the source, builds, runs the bug's test or seeds of the simulation until one fails, and
# restores the source. Prints a table, and fails if a bug is not found. Do not edit or build in this checkout meanwhile.
# Arguments name the bugs (default: all). SECONDS_MAX bounds the seeds of each bug (600), FIRST is the first seed (0).
set -euo pipefail
cd "$(dirname "$0")/.."
list=tests/seeded_bugs.txt
declare -A originals=()

fail() { echo "$*" >&2; exit 2; }

restore() {
  for path in "${!originals[@]}"; do printf '%s\n' "${originals[$path]}" >"$path"; done
  originals=()
}
trap restore EXIT

# Replaces $old by $new in $path, if there is an edit to make.
edit() {
  [ -n "$old" ] || return 0
  local text
  text=$(<"$path")
  [[ $text == *"$old"* ]] || fail "$path does not contain '$old': update $list"
  originals[$path]=${originals[$path]:-$text}
  printf '%s\n' "${text/"$old"/"$new"}" >"$path"
  old='' new=''
}

# Applies a bug, and sets $target and $test to what must find it.
apply() {
  local bug='' word rest path old='' new=''
  target=simulation test=''
  while read -r word rest; do
    [ "$word" != bug ] || bug=$rest
    [ "$bug" = "$1" ] || continue
    case $word in
      test) read -r target test <<<"$rest" ;;
      file) edit; path=$rest ;;
      -) edit; old=$rest ;;
      +) new+="$rest " ;;
    esac
  done <"$list"
  edit
  [ ${#originals[@]} -gt 0 ] || fail "$list has no bug '$1'"
}

# Prints the path of the program that holds the tests of $target.
build() {
  local output
  output=$(cargo test --config .config/quick.toml --release --workspace --locked --no-run --test "$target" 2>&1) || fail "$output"
  sed -n 's/^ *Executable .*(\(.*\))$/\1/p' <<<"$output"
}

# Both set $reason if they find the bug.
run_test() {
  local output
  output=$("$program" --exact "$test" 2>&1) || reason="$test: $(grep -am1 '^Error:\|panicked' <<<"$output" | cut -c1-160 || true)"
}

run_seeds() {
  local output
  for ((seed = ${FIRST:-0}; SECONDS - begun < ${SECONDS_MAX:-600}; seed++)); do
    if ! output=$(TERN_SIMULATION_CHILD=$seed timeout 300 "$program" --exact child::one_seed --nocapture 2>&1 >/dev/null); then
      reason=$(grep -am1 'invariant: \|VIOLATED\|PANICKED' <<<"$output" | cut -c1-160 || echo 'it did not end')
      return
    fi
  done
}

[ $# -gt 0 ] || set -- $(sed -n 's/^bug //p' "$list")
echo '| bug | seed | seconds | found by |'
echo '|---|---|---|---|'
missed=0
for name in "$@"; do
  apply "$name"
  program=$(build)
  restore
  begun=$SECONDS seed='' reason=''
  if [ -n "$test" ]; then run_test; else run_seeds; fi
  # Nobody must take a server with a bug for a real one.
  [ "$target" != tests ] || rm -f "${program%/build/tern/*}/tern"
  echo "| $name | $seed | $((SECONDS - begun)) | ${reason:-**not found**} |"
  [ -n "$reason" ] || missed=1
done
exit $missed
