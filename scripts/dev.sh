#!/usr/bin/env bash
# `dev.sh COMMAND...` runs a command with Cargo set up for the development build: the workspace's crates
# are compiled incrementally and with little optimization (scripts/rustc_dev.sh).
#
# The build directory is shared with the release build, so RocksDB and the other dependencies are reused.
# The binaries go to a directory of their own, where no other target looks for them.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/env.sh

export CARGO_BUILD_BUILD_DIR="${CARGO_BUILD_BUILD_DIR:-$CARGO_TARGET_DIR}"
export CARGO_TARGET_DIR="$CARGO_BUILD_BUILD_DIR/development"
export RUSTC_WORKSPACE_WRAPPER="$PWD/scripts/rustc_dev.sh"
# Printed by `holdfast version`. It never changes, so a commit recompiles nothing.
export HOLDFAST_REVISION=development
exec "$@"
