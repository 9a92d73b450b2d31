#!/usr/bin/env bash
# Mutation testing. Each patch in tests/mutants introduces a bug that one named test must detect.
# Patches are applied to a copy of the sources, and raft-store is built without RocksDB.
#
#     scripts/mutants.sh            all mutants
#     scripts/mutants.sh NAME...    only tests/mutants/NAME.patch
#
# A patch describes its bug, and names the test in a line `Test: PACKAGE TARGET NAME`.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/env.sh
root="$PWD"

directory="$HOLDFAST_CACHE/mutants"
export CARGO_TARGET_DIR="$directory/target"
# Failures are expected, so shrinking and backtraces are not needed.
export HOLDFAST_TEST_SHRINK=0 PROPTEST_MAX_SHRINK_ITERS=0 RUST_BACKTRACE=0
# A compromise between build time and run time.
export CARGO_PROFILE_DEV_OPT_LEVEL=1 CARGO_PROFILE_DEV_DEBUG=0
copy="$directory/workspace"
log="$directory/log"

names=("$@")
if [ ${#names[@]} -eq 0 ]; then
    for patch in tests/mutants/*.patch; do names+=("$(basename "$patch" .patch)"); done
fi

in_copy() { (cd "$copy" && "$@"); }

# Fresh modification times prevent Cargo from reusing artifacts of the previous run's mutants.
rm -rf "$copy"
mkdir -p "$copy"
git ls-files -z --cached --others --exclude-standard |
    tar --null --ignore-failed-read -cf - -T - | tar -xmf - -C "$copy"

survivors=()
for name in "${names[@]}"; do
    patch="$root/tests/mutants/$name.patch"
    read -r package target test < <(sed -n 's/^Test: //p' "$patch")
    if ! patch -s -p1 --dry-run -d "$copy" <"$patch" >"$log" 2>&1; then
        echo "$name: the patch no longer applies; update it" >&2
        cat "$log" >&2
        survivors+=("$name")
        continue
    fi
    patch -s -p1 -d "$copy" <"$patch"
    build=(cargo test -q --locked --no-default-features -p "$package")
    if [ "$target" = --lib ]; then build+=(--lib); else build+=(--test "$target"); fi
    if ! in_copy "${build[@]}" --no-run >"$log" 2>&1; then
        echo "$name: does not compile" >&2
        grep -E -A5 '^error' "$log" >&2 || true
        survivors+=("$name")
    elif in_copy "${build[@]}" -- --exact "$test" >"$log" 2>&1; then
        echo "$name: NOT DETECTED by $package $target $test"
        survivors+=("$name")
    elif grep -q "^test result: FAILED\|panicked at\|overflowed its stack" "$log"; then
        echo "$name: detected by $test"
    else
        echo "$name: $test did not run" >&2
        tail -5 "$log" >&2
        survivors+=("$name")
    fi
    patch -s -R -p1 -d "$copy" <"$patch"
done

echo "${#names[@]} mutants, $((${#names[@]} - ${#survivors[@]})) detected"
if [ ${#survivors[@]} -gt 0 ]; then
    echo "not detected: ${survivors[*]}" >&2
    exit 1
fi
