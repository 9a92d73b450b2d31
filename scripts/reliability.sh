#!/usr/bin/env bash
# Injects faults into a temporary cluster for RELIABILITY_SECONDS (900), and prints the table of
# docs/reliability.md. Arguments such as --seed 7 are passed to holdfast-chaos.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/env.sh

scripts/cargo.sh build --release --locked --quiet --bin holdfast --bin holdfast-chaos
exec "$CARGO_TARGET_DIR/release/holdfast-chaos" --binary "$CARGO_TARGET_DIR/release/holdfast" \
    --seconds "${RELIABILITY_SECONDS:-900}" --markdown "$@"
