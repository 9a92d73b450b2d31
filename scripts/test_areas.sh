#!/usr/bin/env bash
# `test_areas.sh AREA...` runs the long tests of these areas (docs/dev/TESTING.md). The name `tests` stands for
# the areas of `make test-full`. A failed area does not stop the others.
# Ends with the revision that was checked, and the result and time of each area.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/env.sh

export HOLDFAST_TEST_SCALE="${HOLDFAST_TEST_SCALE:-10}"
# Each directory of the process tests is an area.
mapfile -t process_areas < <(find tests/process -mindepth 1 -maxdepth 1 -type d -printf '%f\n' | sort)
test_areas=(crates conformance hostile interop "${process_areas[@]}" nemesis swarm cost deploy)
all_areas=("${test_areas[@]}" arm64 mutants broker-mutants)

# Runs a command without the long variants. The swarm and the cost search take the scale as minutes instead.
unscaled() { env -u HOLDFAST_TEST_SCALE "$@"; }

run_area() {
    case "$1" in
        deploy) scripts/setup.sh deploy && scripts/test.sh area deploy ;;
        swarm | cost)
            scripts/setup.sh test && unscaled scripts/test.sh area "$1" &&
                unscaled make --no-print-directory "$1" MINUTES="$HOLDFAST_TEST_SCALE"
            ;;
        arm64) scripts/setup.sh test && unscaled scripts/arm64_check.sh ;;
        mutants) scripts/setup.sh check && unscaled scripts/mutants.sh ;;
        broker-mutants) scripts/setup.sh run && unscaled scripts/broker_mutants.sh ;;
        *) scripts/setup.sh test && scripts/test.sh area "$1" ;;
    esac
}

# Every name is checked first, because an area can take hours.
areas=()
for name in "$@"; do
    if [ "$name" = tests ]; then
        areas+=("${test_areas[@]}")
    elif [[ " ${all_areas[*]} " = *" $name "* ]]; then
        areas+=("$name")
    else
        echo "test-full: invalid area \"$name\": expected one of ${all_areas[*]}" >&2
        exit 2
    fi
done

results=()
status=0
for area in "${areas[@]}"; do
    echo "==== $area"
    start=$SECONDS
    verdict=passed
    if ! run_area "$area"; then
        verdict=FAILED
        status=1
    fi
    results+=("$(printf '%5d s  %s  %s' $((SECONDS - start)) "$verdict" "$area")")
done
printf '%s\n' "==== revision ${HOLDFAST_REVISION:-unknown}, scale $HOLDFAST_TEST_SCALE" "${results[@]}"
exit "$status"
