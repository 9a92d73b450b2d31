#!/usr/bin/env bash
# Runs all tests with their long variants, the arm64 package, and all mutants. A failed step does not stop the others.
set -uo pipefail
cd "$(dirname "$0")/.." || exit

failed=()
for step in "make test-full" scripts/arm64_check.sh scripts/mutants.sh scripts/broker_mutants.sh; do
    echo "==== $step"
    $step || failed+=("$step")
done
if [ "${#failed[@]}" -gt 0 ]; then
    printf 'release-check: failed: %s\n' "${failed[@]}" >&2
    exit 1
fi
