#!/usr/bin/env bash
# `dist.sh [RUSTC_FLAG...]` builds the broker for packages and benchmarks, and prints its path.
#
# The profile `dist` adds link-time optimization. It links the RocksDB library of the release profile
# instead of compiling another one. HOLDFAST_PROFILE=release selects the quicker build of `make run`.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/env.sh

profile="${HOLDFAST_PROFILE:-dist}"
broker=(--locked --package node --bin holdfast)
if [ "$profile" = dist ]; then
    ROCKSDB_LIB_DIR="$(scripts/rocksdb.sh check)"
    export ROCKSDB_LIB_DIR ROCKSDB_STATIC=1
fi
scripts/cargo.sh rustc --profile "$profile" "${broker[@]}" -- "$@"
echo "$CARGO_TARGET_DIR${CARGO_BUILD_TARGET:+/$CARGO_BUILD_TARGET}/$profile/holdfast"
