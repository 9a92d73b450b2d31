#!/usr/bin/env bash
# `test.sh GROUP...` runs the groups check, broker and upgrade, which form the first tier (docs/dev/TESTING.md),
# or the group deploy. It ends with the time and results of each suite.
# `test.sh area NAME` runs both tiers of an area, with their long variants.
# `test.sh only TEXT` runs the tests of both tiers whose names contain TEXT.
# `test.sh swarm` and `test.sh cost` run random workloads, and report each round as it ends.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/env.sh

usage() {
    echo "usage: test.sh check|broker|upgrade|deploy... | area NAME | only TEXT | swarm | cost" >&2
    exit 2
}

[ $# -gt 0 ] || usage

work="$(mktemp -d)"
engine=
trap '[ -z "$engine" ] || scripts/engine.sh stop; rm -rf "$work"' EXIT
export HOLDFAST_TEST_RESULTS="${HOLDFAST_TEST_RESULTS:-$work/results}"

# Nodes stop accepting data when their disk has less than 1 GiB free (storage.min_free_disk).
require_disk_space() {
    local free_mib needed_mib=2048
    free_mib="$(df --output=avail -BM "$work" | tr -dc 0-9)"
    [ "$free_mib" -lt "$needed_mib" ] || return 0
    echo "test: $(dirname "$work") has $free_mib MiB free, but the tests need $needed_mib MiB; free some space or set TMPDIR" >&2
    exit 1
}

# The options of the runner that select the second tier.
long=()
run() { scripts/run_tests.py run "${long[@]}" "$@"; }

# unavailable WHAT: CI fails; elsewhere the tests that need WHAT are skipped.
unavailable() {
    if [ -n "${CI:-}" ]; then
        echo "test: cannot prepare $1, which CI requires" >&2
        exit 1
    fi
    echo "test: cannot prepare $1; the tests that need it will be skipped" >&2
}

# prepare VARIABLE WHAT COMMAND...: exports the path that COMMAND prints.
prepare() {
    local path
    if path="$("${@:3}")"; then export "$1=$path"; else unavailable "$2"; fi
}

# Cargo resolves features per set of packages, so every release build of tests selects the same set.
packages=(-p allocator -p raft-store -p node -p suites -p benches)
pure_packages=(-p codec -p session -p router -p raft-store -p liveness -p testkit)
# The suites of `packages` that belong to other groups.
not_deploy=(--exclude suites/deploy)
not_check=(--exclude raft-store/delivery --exclude raft-store/determinism --exclude raft-store/model --exclude raft-store/proposer)

export HOLDFAST_TEST_RELEASES="$HOLDFAST_CACHE/previous"

build_broker() {
    scripts/cargo.sh build --release --locked --bin holdfast
    require_disk_space
    export HOLDFAST_TEST_BINARY="${HOLDFAST_TEST_BINARY:-$CARGO_TARGET_DIR/release/holdfast}"
}

prepare_clients() {
    prepare HOLDFAST_PYTHON "Python with paho-mqtt" scripts/setup/python.sh
    prepare HOLDFAST_NODE_MODULES "Node.js with mqtt.js" scripts/setup/node.sh
    prepare HOLDFAST_SCHEMATHESIS schemathesis scripts/setup/schemathesis.sh
    [ ${#long[@]} -gt 0 ] || export HOLDFAST_NEMESIS_S="${HOLDFAST_NEMESIS_S:-50}"
}

prepare_previous_release() {
    scripts/setup/previous_release.sh "$HOLDFAST_PREVIOUS_RELEASE" >/dev/null || unavailable "the previous release"
}

check() {
    python3 -B -m doctest scripts/run_tests.py scripts/test_{pool,selection,targets}.py
    run --group check --doctests "${pure_packages[@]}" -- --no-default-features
}

# The storage, broker and cluster tests.
broker() {
    prepare_clients
    build_broker
    run --group broker --doctests "${packages[@]}" "${not_deploy[@]}" "${not_check[@]}" -- --release
}

# The tests that need the binary of the previous release.
upgrade() {
    prepare_previous_release
    build_broker
    run --group upgrade --upgrades only "${packages[@]}" --suite suites/process -- --release
}

area() {
    long=(--long --include-ignored)
    case "$1" in
        deploy)
            deploy
            return
            ;;
        crates) check ;;
        upgrade) prepare_previous_release ;;
    esac
    prepare_clients
    build_broker
    run --group "$1" --area "$1" --upgrades with --doctests "${packages[@]}" "${pure_packages[@]}" -- --release
}

# Tests that need the previous release are skipped unless it is already built.
only() {
    prepare_clients
    build_broker
    run --group only --only "$1" --long --upgrades with \
        "${packages[@]}" "${pure_packages[@]}" "${not_deploy[@]}" -- --release
}

deploy() {
    prepare HOLDFAST_DEPLOY_TOOLS "Helm and the schema checkers" scripts/setup/deploy_tools.sh
    scripts/kubernetes.sh install || unavailable Kubernetes
    scripts/systemd.sh install || unavailable "the systemd container"
    # Link-time optimization would add a quarter of an hour.
    if HOLDFAST_PROFILE=release scripts/package.sh "$HOLDFAST_CACHE/packages"; then
        export HOLDFAST_TEST_PACKAGES="$HOLDFAST_CACHE/packages"
    else
        unavailable "the packages"
    fi
    engine=yes
    scripts/engine.sh start || unavailable "a Docker engine"
    build_broker
    run --group deploy "${packages[@]}" --suite suites/deploy -- --release
}

swarm() {
    [ -n "${HOLDFAST_TEST_BINARY:-}" ] || build_broker
    scripts/cargo.sh test --release --locked "${packages[@]}" --test swarm -- --ignored random_workloads
}

cost() {
    [ -n "${HOLDFAST_TEST_BINARY:-}" ] || build_broker
    scripts/cargo.sh test --release --locked "${packages[@]}" --test cost -- --ignored random_dimensions
}

if [ "$1" = swarm ] || [ "$1" = cost ]; then
    "$1"
    exit
fi
if [ "$1" = only ] || [ "$1" = area ]; then
    [ $# -eq 2 ] || usage
    "$1" "$2"
    set --
fi
for group in "$@"; do
    case "$group" in
        check | broker | upgrade | deploy) "$group" ;;
        *) usage ;;
    esac
done
scripts/run_tests.py summary
