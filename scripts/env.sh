# Defines the cache and target directories. Sourced by the other scripts and by make, in the root of
# the checkout.
#
# Both are outside the checkout, so that a fresh clone does not recompile RocksDB.

HOLDFAST_CACHE="${XDG_CACHE_HOME:-$HOME/.cache}/holdfast"
CARGO_TARGET_DIR="${CARGO_TARGET_DIR:-$HOLDFAST_CACHE/target}"
export HOLDFAST_CACHE CARGO_TARGET_DIR
# Upgrades are tested from it, and benchmarks compare with it.
export HOLDFAST_PREVIOUS_RELEASE=da652cd
export RUSTC_WORKSPACE_WRAPPER="${RUSTC_WORKSPACE_WRAPPER-$PWD/scripts/rustc.sh}"
# jemalloc does not start if the kernel's pages are larger than its own, which default to those of the
# build host. arm64 kernels use up to 64 KiB.
export AARCH64_UNKNOWN_LINUX_GNU_JEMALLOC_SYS_WITH_LG_PAGE=16

# The revision of a binary is the last commit that changed its sources, so other commits recompile nothing.
if [ -z "${HOLDFAST_REVISION:-}" ] && [ -e .git ]; then
    HOLDFAST_REVISION="$(git log -1 --format=%h --abbrev=7 -- crates proto Cargo.toml Cargo.lock 2>/dev/null || true)"
    export HOLDFAST_REVISION="${HOLDFAST_REVISION:-unknown}"
fi

# rustup installs here without changing the PATH of shells that are already open.
if ! command -v cargo >/dev/null 2>&1 && [ -x "${CARGO_HOME:-$HOME/.cargo}/bin/cargo" ]; then
    PATH="${CARGO_HOME:-$HOME/.cargo}/bin:$PATH"
    export PATH
fi
