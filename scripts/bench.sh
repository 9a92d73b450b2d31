#!/usr/bin/env bash
# Compares Holdfast with Mosquitto and NATS, and prints the table of docs/performance.md. Arguments are
# passed to `holdfast-bench` (--long, --only durable,live, --only fleet, --check, --help).
# `--baseline` takes the commit of an earlier release as well as the path of a binary.
# HOLDFAST_BIN selects a broker binary instead of building one.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/env.sh

if [ -z "${HOLDFAST_BIN:-}" ]; then
    HOLDFAST_BIN="$(scripts/dist.sh)"
fi
export HOLDFAST_BIN
scripts/cargo.sh build --release --locked --bin holdfast-bench --bin holdfast-load

arguments=()
previous=
for argument in "$@"; do
    if [ "$previous" = --baseline ] && [ ! -f "$argument" ]; then
        argument="$(scripts/setup/previous_release.sh "$argument")"
    fi
    arguments+=("$argument")
    previous="$argument"
done

# Use a disk, not tmpfs: the cost of fsync is part of the result.
dir="${HOLDFAST_BENCH_DIR:-$HOLDFAST_CACHE/bench}"
mkdir -p "$dir"
# Each connection uses a file descriptor.
ulimit -n "$(ulimit -Hn)"
"$CARGO_TARGET_DIR/release/holdfast-bench" --dir "$dir/brokers" --json "$dir/result.json" --picture "$dir/rates.svg" "${arguments[@]}"
echo "Full results: $dir/result.json"
