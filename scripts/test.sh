#!/usr/bin/env bash
# `test.sh [--full] GROUP...` runs the groups check, broker and deploy (docs/TESTING.md), and ends with
# the time and results of each suite. `--full` adds the long variants.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/env.sh

usage() {
    echo "usage: test.sh [--full] check|broker|deploy..." >&2
    exit 2
}

full=
if [ "${1:-}" = --full ]; then
    full=yes
    shift
fi
[ $# -gt 0 ] || usage

work="$(mktemp -d)"
engine=
trap '[ -z "$engine" ] || scripts/engine.sh stop; rm -rf "$work"' EXIT
export HOLDFAST_TEST_RESULTS="${HOLDFAST_TEST_RESULTS:-$work/results}"

run() { scripts/run_tests.py run ${full:+--include-ignored} "$@"; }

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

check() {
    python3 -B -m doctest scripts/run_tests.py
    run --group check --doctests -- \
        --locked --no-default-features -p codec -p session -p router -p raft-store -p testkit
}

broker() {
    local release releases=(f5c8e6f)
    prepare HOLDFAST_PYTHON "Python with paho-mqtt" scripts/setup/python.sh
    prepare HOLDFAST_NODE_MODULES "Node.js with mqtt.js" scripts/setup/node.sh
    prepare HOLDFAST_SCHEMATHESIS schemathesis scripts/setup/schemathesis.sh
    [ -z "$full" ] || releases+=(5d46e09)
    for release in "${releases[@]}"; do
        scripts/setup/previous_release.sh "$release" >/dev/null || unavailable "release $release"
    done
    export HOLDFAST_TEST_RELEASES="$HOLDFAST_CACHE/previous"

    if [ -n "$full" ]; then
        run --group broker --doctests --exclude node/deploy -- --release --locked --workspace
        return
    fi
    # Exclude the suites that `check` runs.
    HOLDFAST_NEMESIS_S="${HOLDFAST_NEMESIS_S:-90}" run --group broker --doctests --exclude node/deploy \
        --exclude raft-store/determinism --exclude raft-store/model --exclude raft-store/proposer -- \
        --release --locked -p raft-store -p node -p benches
}

deploy() {
    prepare HOLDFAST_DEPLOY_TOOLS "Helm and the schema checkers" scripts/setup/deploy_tools.sh
    scripts/kubernetes.sh install || unavailable Kubernetes
    scripts/systemd.sh install || unavailable "the systemd container"
    if scripts/package.sh "$HOLDFAST_CACHE/packages"; then
        export HOLDFAST_TEST_PACKAGES="$HOLDFAST_CACHE/packages"
    else
        unavailable "the packages"
    fi
    engine=yes
    scripts/engine.sh start || unavailable "a Docker engine"
    run --group deploy -- --release --locked -p node --test deploy
}

for group in "$@"; do
    case "$group" in
        check | broker | deploy) "$group" ;;
        *) usage ;;
    esac
done
scripts/run_tests.py summary
