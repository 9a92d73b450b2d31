#!/usr/bin/env bash
# Checks the format and lints of the Rust code, the dashboard and the scripts, and audits the dependencies.
# Builds the manual to check its links.
# Warnings are errors. Clippy uses the release profile, like every other build (see Cargo.toml).
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/env.sh

if ! cargo fmt --version >/dev/null || ! cargo clippy --version >/dev/null; then
    echo "lint: rustfmt or clippy is not installed: run 'rustup component add rustfmt clippy'" >&2
    exit 1
fi
cargo fmt --all --check
# To apply Biome's fixes: "$(scripts/setup/biome.sh)" check --write
biome="$(scripts/setup/biome.sh)"
"$biome" ci --error-on-warnings
scripts/lint_scripts.sh
scripts/docs.sh
# Cargo applies this setting only to the workspace's crates, so the dependencies are not recompiled.
# The revision does not affect any lint.
CARGO_INCREMENTAL=1 HOLDFAST_REVISION=development \
    scripts/cargo.sh clippy --release --locked --workspace --all-targets -- -D warnings
scripts/deny.sh
