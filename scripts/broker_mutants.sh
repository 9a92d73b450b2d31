#!/usr/bin/env bash
# Mutation testing of the conformance suite. Each mutant in tests/mutants/broker.txt makes the broker
# violate one statement of the standard, and the test for that statement must fail.
#
#     scripts/broker_mutants.sh            all mutants
#     scripts/broker_mutants.sh NAME...    the named mutants
#
# All mutants are built into one binary, in a copy of the checkout; HOLDFAST_MUTANT selects one at startup.
# HOLDFAST_MUTANTS_AT_ONCE (4) tests run concurrently, each with its own brokers.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/env.sh

directory="$HOLDFAST_CACHE/mutants/broker"
copy="$directory/workspace"
target="$directory/target"
logs="$directory/logs"
jobs_max="${HOLDFAST_MUTANTS_AT_ONCE:-4}"
# Failures are expected, so backtraces are not needed.
export RUST_BACKTRACE=0
mkdir -p "$directory"
rm -rf "$logs"
mkdir "$logs"

list="$(python3 scripts/broker_mutants.py list "$@")"
python3 scripts/broker_mutants.py copy "$copy"

# Borrow the compiled dependencies, to avoid rebuilding RocksDB. They take several gigabytes.
trap 'rm -rf "$target"' EXIT
rm -rf "$target"
mkdir -p "$target/release/build"
if [ -d "$CARGO_TARGET_DIR/release/build" ]; then
    find "$CARGO_TARGET_DIR/release/build" -mindepth 1 -maxdepth 1 \
        -regextype egrep ! -regex '.*/(codec|session|router|raft-store|liveness|node|benches|suites|testkit)' \
        -exec cp -a --reflink=auto -t "$target/release/build" {} +
fi
(cd "$copy" && CARGO_TARGET_DIR="$target" scripts/cargo.sh build --release --locked -p node --bin holdfast)
mutants="$target/release/holdfast"
conformance="$(scripts/cargo.sh test --release --locked -p node -p suites --test conformance --no-run --message-format json |
    sed -n 's|.*"executable":"\([^"]*/conformance-[^"]*\)".*|\1|p' | tail -n 1)"

# run MUTANT TEST: succeeds if the test passes with this mutant; `none` selects no mutant.
run() {
    HOLDFAST_TEST_BINARY="$mutants" HOLDFAST_MUTANT="$1" "$conformance" --exact "$2" \
        >"$logs/$1 ${2//\//.}" 2>&1
}

# The test must pass without a mutant, or its failure proves nothing.
baseline() {
    if run none "$1" && grep -q "^test result: ok. 1 passed" "$logs/none ${1//\//.}"; then
        return
    fi
    echo "$1 fails without any mutant" >>"$logs/problems"
}

# A mutant counts as detected only if an expectation of the script fails, not if the broker is down.
mutant() {
    local name="$1" test="$2" log
    log="$logs/$name ${test//\//.}"
    if grep -qxF "$test fails without any mutant" "$logs/problems"; then
        echo "$name: inconclusive, because $test always fails" >>"$logs/problems"
    elif run "$name" "$test"; then
        echo "$name: NOT DETECTED by $test" >>"$logs/problems"
    elif grep -q "tests/conformance/scripts/${test%%::*}.txt, \(after \)\?line " "$log" &&
        ! grep -q "can't connect: \|cannot connect: \|panicked at" "$log"; then
        echo "$name: detected by $test"
    else
        echo "$name: $test failed for an unrelated reason" >>"$logs/problems"
    fi
}

# Calls a function for each line of the input, with at most $jobs_max calls running concurrently.
each() {
    local function="$1" line
    while read -r line; do
        while [ "$(jobs -pr | wc -l)" -ge "$jobs_max" ]; do wait -n || true; done
        # The words of the line are the arguments.
        # shellcheck disable=SC2086
        "$function" $line &
    done
    wait
}

touch "$logs/problems"
cut -d ' ' -f 2 <<<"$list" | sort -u | each baseline
each mutant <<<"$list"

count="$(wc -l <<<"$list")"
missed="$(grep -c '^[^ ]*: ' "$logs/problems" || true)"
echo "$count mutants, $((count - missed)) detected"
if [ -s "$logs/problems" ]; then
    sort "$logs/problems" >&2
    echo "test logs: $logs" >&2
    exit 1
fi
