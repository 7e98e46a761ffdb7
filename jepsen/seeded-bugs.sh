#!/usr/bin/env bash
# Runs the simulation with each bug on purpose until a seed finds it, and prints a table. Five bugs are looked for by other tests: one is
# about files and connections of the system, which the simulation does not have, and four need a course of events that few seeds take.
# Build first: make seeded-bugs does. SECONDS_MAX bounds each bug (600), FIRST is the first seed (0), arguments name the bugs (all).
set -euo pipefail
cd "$(dirname "$0")/.."
target=${CARGO_TARGET_DIR:-target}
newest() { find "$target/release/deps" -name "$1-*" -executable -type f -printf '%T@ %p\n' | sort -n | tail -1 | cut -d' ' -f2; }
simulation=$(newest simulation)
processes=$(newest tests)
mirror=$(newest mirror)
bugs=("$@")
[ ${#bugs[@]} -gt 0 ] || bugs=(vote-not-synced ack-before-quorum ack-before-sync sync-error-ignored local-read-as-strong shortened-log-accepted
  dedupe-off batch-lost-at-leader-change snapshot-not-synced node-id-reused purge-before-marker follower-reads-early
  seals-counted-by-files heal-deletes-first expiry-by-own-clock unreadable-is-missing leader-not-checked roll-up-not-awaited)
echo '| bug | seed | seconds | found by |'
echo '|---|---|---|---|'
missed=0
for bug in "${bugs[@]}"; do
  begun=$SECONDS
  case $bug in
    seals-counted-by-files) program=$mirror test=a_shard_whose_files_are_all_gone_keeps_its_stamp ;;
    heal-deletes-first) program=$processes test=failures::aging::a_damaged_replica_keeps_what_it_has_until_there_is_another ;;
    unreadable-is-missing) program=$processes test=failures::aging::idle_connections_never_take_the_last_open_files ;;
    leader-not-checked) program=$processes test=failures::divergence::a_copy_that_is_ahead_of_the_restored_cluster_is_replaced ;;
    roll-up-not-awaited) program=$mirror test=histories::a_replica_that_dies_is_like_one_that_only_applies ;;
    *) test= ;;
  esac
  if [ -n "$test" ]; then
    if found=$(TERN_SEEDED_BUG=$bug "$program" --exact "$test" 2>&1); then
      echo "| $bug | | $((SECONDS - begun)) | **not found** |"
      missed=1
    else
      echo "| $bug | | $((SECONDS - begun)) | $test: $(grep -am1 '^Error:\|panicked' <<<"$found" | cut -c1-160 || true) |"
    fi
    continue
  fi
  seed=${FIRST:-0}
  while true; do
    if [ $((SECONDS - begun)) -ge "${SECONDS_MAX:-600}" ]; then
      echo "| $bug | none up to $seed | $((SECONDS - begun)) | **not found** |"
      missed=1
      break
    fi
    if ! found=$(TERN_SEEDED_BUG=$bug TERN_SIMULATION_CHILD=$seed timeout 300 "$simulation" --exact child::one_seed --nocapture 2>&1 >/dev/null); then
      reason=$(grep -am1 'invariant: \|VIOLATED\|PANICKED' <<<"$found" | cut -c1-160 || true)
      echo "| $bug | $seed | $((SECONDS - begun)) | ${reason:-it did not end} |"
      break
    fi
    seed=$((seed + 1))
  done
done
exit $missed
