#!/usr/bin/env bash
# Runs a build (its command is the arguments) and says how far RocksDB is, the longest part of a first one.
set -uo pipefail
build=${CARGO_BUILD_BUILD_DIR:-${CARGO_TARGET_DIR:-target}}/release/build
files=343
"$@" &
cargo=$!
trap 'kill "$cargo" 2>/dev/null' INT TERM
begun=
while kill -0 "$cargo" 2>/dev/null; do
  sleep 1
  # Objects that are newer than the library: it is written last.
  folder=$(ls -td "$build"/librocksdb-sys/*/out 2>/dev/null | head -n 1)
  [ -n "$folder" ] && [ ! -e "$folder/librocksdb.a" ] || continue
  done_files=$(find "$folder" -name '*.o' 2>/dev/null | wc -l)
  [ "$done_files" -gt 0 ] || continue
  [ -n "$begun" ] || { begun=$SECONDS; first=$done_files; said=$SECONDS; continue; }
  if [ $((SECONDS - said)) -ge 30 ] && [ "$done_files" -gt "$first" ]; then
    said=$SECONDS
    left=$(((SECONDS - begun) * (files - done_files) / (done_files - first) / 60 + 1))
    echo "   RocksDB: $done_files of $files files, about $left minutes left; the next build takes seconds" >&2
  fi
done
wait "$cargo"
