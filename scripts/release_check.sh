#!/usr/bin/env bash
# `release_check.sh [PART...]` runs the parts of the release check (docs/dev/TESTING.md), by default all.
# The name `tests` stands for the parts of `make test-full`. A failed part does not stop the others.
# Ends with the revision that was checked, and the result and time of each part.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/env.sh

export HOLDFAST_TEST_SCALE="${HOLDFAST_TEST_SCALE:-10}"
test_parts=(check concurrent alone tables nemesis upgrade deploy swarm cost)
all_parts=("${test_parts[@]}" arm64 mutants broker-mutants)

# Runs a command without the long variants. The swarm and the cost search take the scale as minutes instead.
unscaled() { env -u HOLDFAST_TEST_SCALE "$@"; }

run_part() {
    case "$1" in
        check) scripts/setup.sh check && scripts/test.sh --full check ;;
        concurrent | alone | tables | nemesis) scripts/setup.sh test && scripts/test.sh --full "$1" ;;
        upgrade) scripts/setup.sh upgrade && scripts/test.sh --full upgrade-all ;;
        deploy) scripts/setup.sh deploy && scripts/test.sh --full deploy ;;
        swarm | cost) unscaled make --no-print-directory "$1" MINUTES="$HOLDFAST_TEST_SCALE" ;;
        arm64) scripts/setup.sh test && unscaled scripts/arm64_check.sh ;;
        mutants) scripts/setup.sh check && unscaled scripts/mutants.sh ;;
        broker-mutants) scripts/setup.sh run && unscaled scripts/broker_mutants.sh ;;
        *) return 2 ;;
    esac
}

# Every name is checked first, because a part can take hours.
parts=()
for name in "${@:-${all_parts[@]}}"; do
    if [ "$name" = tests ]; then
        parts+=("${test_parts[@]}")
    elif [[ " ${all_parts[*]} " = *" $name "* ]]; then
        parts+=("$name")
    else
        echo "release-check: invalid part \"$name\": expected one of ${all_parts[*]}" >&2
        exit 2
    fi
done

results=()
status=0
for part in "${parts[@]}"; do
    echo "==== $part"
    start=$SECONDS
    verdict=passed
    if ! run_part "$part"; then
        verdict=FAILED
        status=1
    fi
    results+=("$(printf '%5d s  %s  %s' $((SECONDS - start)) "$verdict" "$part")")
done
printf '%s\n' "==== revision ${HOLDFAST_REVISION:-unknown}, scale $HOLDFAST_TEST_SCALE" "${results[@]}"
exit "$status"
