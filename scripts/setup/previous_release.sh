#!/usr/bin/env bash
# `previous_release.sh COMMIT` prints the path of the broker binary of an earlier release. The first call builds
# it from the repository's history, which takes about ten minutes. Tests use a build with little optimization;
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
    # The toolchain that the release names may not be installed.
    cp rust-toolchain.toml "$source"
}

rocksdb_version() { grep -A 1 '^name = "librocksdb-sys"$' "$1"; }

# Links this checkout's RocksDB if the release has the same version, instead of compiling it again.
share_rocksdb() {
    [ "$(rocksdb_version Cargo.lock)" = "$(rocksdb_version "$source/Cargo.lock")" ] || return 0
    local library
    library="$(scripts/rocksdb.sh build)"
    # The build script of the release recognizes a library from Cargo by this path. The path is the
    # same for all releases, so that they share the compiled bindings.
    export ROCKSDB_LIB_DIR="$HOLDFAST_CACHE/build/librocksdb-sys-shared" ROCKSDB_STATIC=1
    mkdir -p "$(dirname "$ROCKSDB_LIB_DIR")"
    ln -sfn "$library" "$ROCKSDB_LIB_DIR"
}

# The releases share a build directory, and so their compiled dependencies. The separate wrapper keeps
# their workspace artifacts apart.
build() {
    local wrapper="$source/rustc-wrapper.sh"
    printf '%s\n' '#!/bin/sh' "exec \"\$@\" $flags" >"$wrapper"
    chmod +x "$wrapper"
    echo "previous: building release $commit"
    (
        cd "$source"
        export CARGO_BUILD_BUILD_DIR="$HOLDFAST_CACHE/build/releases"
        export CARGO_TARGET_DIR="$source/target" RUSTC_WORKSPACE_WRAPPER="$wrapper" HOLDFAST_REVISION="$commit"
        # The flags of the wrapper do not reach the dependencies.
        [ "$kind" = baselines ] || export CARGO_PROFILE_RELEASE_OPT_LEVEL=1
        cargo build --release --bin holdfast
    )
    cp "$source/target/release/holdfast" "$directory/holdfast.new"
    mv "$directory/holdfast.new" "$directory/holdfast"
    rm -rf "$source"
}

if [ ! -x "$directory/holdfast" ]; then
    export_source >&2
    share_rocksdb
    build >&2
fi
echo "$directory/holdfast"
