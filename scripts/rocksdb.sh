#!/usr/bin/env bash
# `rocksdb.sh build|check` prints the directory with the RocksDB library of the release profile, so that
# another build can link it through ROCKSDB_LIB_DIR instead of compiling it again.
#
# The argument is the Cargo command that brings the library up to date. `check` takes less time, unless
# the broker is built in any case.
set -euo pipefail
cd "$(dirname "$0")/.."

scripts/cargo.sh "${1:?usage: rocksdb.sh build|check}" --release --locked --bin holdfast \
    --message-format json-render-diagnostics |
    sed -n 's|.*"out_dir":"\([^"]*/librocksdb-sys/[^"]*\)".*|\1|p'
