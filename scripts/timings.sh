#!/usr/bin/env bash
# `timings.sh [TEXT]` runs the tests that call `testkit::timing::record`, or those whose names contain TEXT,
# one at a time against the release build. It prints each figure beside its target, and fails on a miss.
# The machine must be otherwise idle.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/env.sh

if [ $# -gt 1 ]; then
    echo "usage: timings.sh [TEXT]" >&2
    exit 2
fi
only="${1:-}"

# The suite and the full name of each test.
scenarios=(
    "hostile each_row_has_the_specified_reaction"
    "hostile floods_leave_a_cluster_healthy"
    "hostile floods_leave_a_node_healthy"
    "process cluster::node_down::a_firewall_between_two_nodes_ends_nothing_and_a_dead_process_is_noticed_at_once"
    "process cluster::quorum_lost::a_node_without_a_quorum_acknowledges_nothing_and_loses_nothing"
    "process cluster::slow_disks::on_slow_disks_a_dead_leader_is_followed_by_another"
    "process failover::kill_points::no_guarantee_breaks_wherever_a_node_is_killed"
    "process mqtt::expiry::a_session_ends_after_its_interval_when_its_node_or_its_leader_is_killed"
    "process resources::limits::a_client_beyond_its_rate_is_slowed_down_and_loses_nothing"
    "process resources::limits::a_paused_client_is_served"
    "process resources::memory::a_subscriber_that_stops_reading_delays_its_publishers_once"
)
# Cargo resolves features per set of packages; this is the set of scripts/test.sh.
packages=(-p allocator -p raft-store -p node -p suites -p benches)

figures="$(mktemp)"
trap 'rm -f "$figures"' EXIT
export HOLDFAST_TEST_TIMINGS="$figures"
status=0

fail() {
    echo "timings: $1" >&2
    status=1
}

# run SUITE NAME
run() {
    local before
    before="$(wc -l <"$figures")"
    echo "timings: running $2" >&2
    if ! scripts/cargo.sh test --quiet --release --locked "${packages[@]}" --test "$1" -- --include-ignored --exact "$2" >&2; then
        fail "$2 failed"
    elif [ "$(wc -l <"$figures")" -eq "$before" ]; then
        fail "$2 recorded no figure; update the scenarios in $0"
    fi
}

# Prints the longest figure of each name and target; fails if one exceeds its target.
print_table() {
    awk -F '\t' '
        { key = $1 FS $3 }
        !(key in longest) { keys[++count] = key; longest[key] = 0 }
        $2 > longest[key] { longest[key] = $2 }
        END {
            printf "%10s %10s  %-7s  %s\n", "Measured", "Target", "Verdict", "Figure"
            for (i = 1; i <= count; i++) {
                split(keys[i], fields, FS)
                missed = longest[keys[i]] > fields[2]
                misses += missed
                printf "%8.3f s %8.3f s  %-7s  %s\n", longest[keys[i]], fields[2], missed ? "MISSED" : "met", fields[1]
            }
            exit misses > 0
        }' "$figures"
}

# Prints the calls of `timing::record` that no scenario has reached. The compiler names their files
# relative to tests/suites.
unreached_calls() {
    comm -23 <(grep -rn --include '*.rs' 'timing::record(' tests | cut -d: -f1,2 | sort -u) \
        <(cut -f4 "$figures" | sed 's|suites/\.\./||' | sort -u)
}

selected=()
for scenario in "${scenarios[@]}"; do
    [[ "${scenario#* }" != *"$only"* ]] || selected+=("$scenario")
done
if [ ${#selected[@]} -eq 0 ]; then
    echo "timings: no scenario contains \"$only\"" >&2
    exit 2
fi

if [ -z "${HOLDFAST_TEST_BINARY:-}" ]; then
    scripts/cargo.sh build --release --locked --bin holdfast
    export HOLDFAST_TEST_BINARY="$CARGO_TARGET_DIR/release/holdfast"
fi
for scenario in "${selected[@]}"; do
    run "${scenario%% *}" "${scenario#* }"
done

print_table || fail "a figure missed its target"
if [ -z "$only" ]; then
    while read -r call; do
        fail "no scenario in $0 reached $call"
    done < <(unreached_calls)
fi
exit "$status"
