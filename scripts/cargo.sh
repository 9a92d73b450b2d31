#!/usr/bin/env bash
# Runs Cargo with the shared target directory. Reports progress while RocksDB is compiled, which Cargo
# shows as a single long step.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/env.sh

# See scripts/unity/c++.
PATH="$PWD/scripts/unity:$PATH"

build_directory="${CARGO_BUILD_BUILD_DIR:-$CARGO_TARGET_DIR}${CARGO_BUILD_TARGET:+/$CARGO_BUILD_TARGET}"
# The number of C++ files in RocksDB and its bindings, used only for the progress report.
files_all=343

rocksdb_out() { compgen -G "$build_directory/release/build/librocksdb-sys/*/out"; }
rocksdb_is_built() { compgen -G "$build_directory/release/build/librocksdb-sys/*/out/librocksdb.a" >/dev/null; }

show_progress() {
    local shown=0 files
    # A single long sleep would outlive this loop and keep the output open.
    while for _ in {1..15}; do sleep 1; done; do
        files=$(rocksdb_out | xargs -r -I{} find {} -name '*.o' 2>/dev/null | wc -l) || continue
        if [ "$files" -gt "$shown" ]; then
            echo "  RocksDB: $files of about $files_all files compiled" >&2
            shown=$files
        fi
    done
}

# `make check` builds without RocksDB.
if [[ " $* " = *" --no-default-features "* ]] || rocksdb_is_built; then
    exec cargo "$@"
fi

echo "The first build compiles RocksDB from source and takes about 20 minutes on two cores. It is kept in" >&2
echo "$build_directory, so later builds take a few minutes." >&2
show_progress &
progress=$!
trap 'kill "$progress" 2>/dev/null || true' EXIT
cargo "$@"
