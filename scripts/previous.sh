#!/usr/bin/env bash
# Prints the path of the broker's binary as an earlier commit built it. Builds it once, a few minutes, and
# keeps it: `previous.sh COMMIT`. With `--cached` it only looks: no output if it was never built.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/env.sh

only_cached=no
if [ "${1:-}" = --cached ]; then
    only_cached=yes
    shift
fi
commit="${1:?usage: previous.sh [--cached] COMMIT}"
folder="$HOLDFAST_CACHE/previous/$commit"
if [ ! -x "$folder/holdfast" ]; then
    [ "$only_cached" = no ] || exit 0
    if ! git cat-file -e "$commit^{commit}" 2>/dev/null; then
        echo "previous: commit $commit is not in this checkout: fetch the whole history" >&2
        exit 1
    fi
    rm -rf "$folder"
    mkdir -p "$folder/source"
    git archive "$commit" | tar -x -C "$folder/source"
    # The same build folder: what both releases depend on, RocksDB first of all, is there already. It would be
    # compiled again for each feature of syn that only one of them turns on, and for other compiler flags.
    rm -f "$folder/source/.cargo/config.toml"
    sed -i 's/^\[build-dependencies\]$/&\nsyn = { version = "2", features = ["full", "visit", "visit-mut"] }/' \
        "$folder/source/crates/node/Cargo.toml"
    (cd "$folder/source" && cargo build --release --bin holdfast) >&2
    cp "$CARGO_TARGET_DIR/release/holdfast" "$folder/holdfast.new"
    mv "$folder/holdfast.new" "$folder/holdfast"
    rm -rf "$folder/source"
fi
echo "$folder/holdfast"
