#!/usr/bin/env bash
# Injects faults into the running Compose cluster (deploy/compose/README.md) for CHAOS_SECONDS (180),
# and prints the result. Arguments such as --json are passed to holdfast-chaos.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/env.sh

# This does not depend on the broker, so RocksDB is not compiled.
cargo build --release --locked --quiet --package testkit --bin holdfast-chaos
exec "$CARGO_TARGET_DIR/release/holdfast-chaos" --seconds "${CHAOS_SECONDS:-180}" "$@"
