#!/usr/bin/env bash
# `previous_release.sh COMMIT` prints the path of the broker binary of an earlier release. The first call builds
# it from the repository's history, which takes a few minutes. Tests use a build with little optimization;
# `previous_release.sh --optimized COMMIT` compiles it like this checkout's release build, for benchmarks.
set -euo pipefail
cd "$(dirname "$0")/../.."
. scripts/env.sh

kind=previous
flags="-C opt-level=1 -C lto=off -C debuginfo=0"
if [ "${1:-}" = --optimized ]; then
    kind=baselines
    flags="-C debuginfo=0"
    shift
fi
commit="${1:?usage: previous_release.sh [--optimized] COMMIT}"
directory="$HOLDFAST_CACHE/$kind/$commit"
source="$directory/source"

has_commit() { git cat-file -e "$commit^{commit}" 2>/dev/null; }

export_source() {
    # Hosted CI services clone only the newest commit by default.
    if ! has_commit && [ -n "${CI:-}" ] && [ "$(git rev-parse --is-shallow-repository)" = true ]; then
        git fetch --quiet --unshallow || true
    fi
    if ! has_commit; then
        echo "previous: commit $commit is not in this checkout: clone the full history, or run git fetch --unshallow" >&2
        exit 1
    fi
    rm -rf "$directory"
    mkdir -p "$source"
    git archive "$commit" | tar -x -C "$source"
    if [ "$commit" = 5d46e09 ]; then
        # Its compiler flags and its features of syn differ from today's; either would recompile RocksDB.
        rm "$source/.cargo/config.toml"
        sed -i 's/^\[build-dependencies\]$/&\nsyn = { version = "2", features = ["full", "visit", "visit-mut"] }/' \
            "$source/crates/node/Cargo.toml"
    fi
}

# Shares the build directory, and so the compiled dependencies, with this checkout. The separate wrapper
# keeps the workspace artifacts of the two apart.
build() {
    local wrapper="$source/rustc-wrapper.sh"
    printf '%s\n' '#!/bin/sh' "exec \"\$@\" $flags" >"$wrapper"
    chmod +x "$wrapper"
    echo "previous: building release $commit"
    (
        cd "$source"
        export CARGO_BUILD_BUILD_DIR="${CARGO_BUILD_BUILD_DIR:-$CARGO_TARGET_DIR}"
        export CARGO_TARGET_DIR="$source/target" RUSTC_WORKSPACE_WRAPPER="$wrapper" HOLDFAST_REVISION="$commit"
        cargo build --release --bin holdfast
    )
    cp "$source/target/release/holdfast" "$directory/holdfast.new"
    mv "$directory/holdfast.new" "$directory/holdfast"
    rm -rf "$source"
}

if [ ! -x "$directory/holdfast" ]; then
    export_source >&2
    build >&2
fi
echo "$directory/holdfast"
