#!/usr/bin/env bash
# Tests the quick start in README.md: starts the demo, runs the client commands in order, and kills a
# node between them. Fails unless every message arrives exactly once and the demo stops cleanly.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/env.sh

ready_timeout_s="${1:-2700}"
work="$(mktemp -d)"
demo=
finish() {
    if [ -n "$demo" ]; then
        kill -KILL -- "-$demo" 2>/dev/null || true
    fi
    rm -rf "$work"
}
trap finish EXIT

fail() {
    echo "try_demo: $1" >&2
    sed 's/^/  demo: /' "$work/demo.out" >&2
    exit 1
}

# wait_for SECONDS WHAT COMMAND...
wait_for() {
    local deadline=$((SECONDS + $1)) what="$2"
    shift 2
    until "$@"; do
        kill -0 "$demo" 2>/dev/null || fail "the demo exited while waiting for $what"
        [ "$SECONDS" -lt "$deadline" ] || fail "timed out waiting for $what"
        sleep 0.2
    done
}

# Prints the first line in a shell block of README.md that starts with $1.
readme() {
    awk -v start="$1" '/^```/ { inside = /^```sh/ } inside && index($0, start) == 1 { print; exit }' README.md
}

subscribe_node_1="$(readme 'mosquitto_sub -h 127.0.0.1 -p 1883')"
subscribe_node_3="$(readme 'mosquitto_sub -h 127.0.0.1 -p 1885')"
publish="$(readme 'mosquitto_pub')"
for command in "$subscribe_node_1" "$subscribe_node_3" "$publish"; do
    [ -n "$command" ] || { echo "try_demo: a mosquitto_sub or mosquitto_pub command is missing from README.md" >&2; exit 1; }
done

# In a separate process group, so that SIGINT reaches make and the demo as Ctrl-C would.
: >"$work/demo.out"
DEMO="--ephemeral" setsid $(readme 'make run') >"$work/demo.out" 2>&1 &
demo=$!
is_ready() { grep -q '^Ctrl-C stops' "$work/demo.out"; }
wait_for "$ready_timeout_s" "the cluster to become ready" is_ready

# subscribe COMMAND COUNT OUT: runs a subscriber in the background until it has received COUNT messages.
subscribe() { timeout 60 bash -c "exec $1 -C $2" >"$3" 2>"$3.err" & }

# Registers the session, which outlives the connection.
bash -c "exec $subscribe_node_1 -E" || fail "cannot subscribe"
bash -c "$publish" || fail "cannot publish"
subscribe "$subscribe_node_1" 1 "$work/first"
wait_for 60 "the first message" test -s "$work/first"

first_node="$(sed -n 's/^ *kill -9 \([0-9]*\)$/\1/p' "$work/demo.out" | head -n 1)"
kill -9 "$first_node"
is_kill_reported() { grep -q '^Node 1 was killed' "$work/demo.out"; }
wait_for 30 "the demo to report the killed node" is_kill_reported

publish_again() { timeout 10 bash -c "$publish" 2>>"$work/publish.err"; }
wait_for 60 "a publish through a surviving node" publish_again
subscribe "$subscribe_node_3" 1 "$work/second"
wait_for 60 "the message on another node" test -s "$work/second"
cmp -s "$work/first" "$work/second" || fail "unexpected message: $(cat "$work/second")"
# A duplicate would be queued now.
if timeout 3 bash -c "exec $subscribe_node_3 -C 1 -W 2" >"$work/third" 2>/dev/null || [ -s "$work/third" ]; then
    fail "duplicate message: $(cat "$work/third")"
fi

dashboard="$(grep -om 1 'http://127.0.0.1:[0-9]*' README.md)"
curl --fail --silent --noproxy '*' --max-time 60 --output /dev/null "$dashboard" || fail "no dashboard at $dashboard"

kill -INT -- "-$demo"
is_stopped() { ! kill -0 "$demo" 2>/dev/null; }
deadline=$((SECONDS + 30))
until is_stopped; do
    [ "$SECONDS" -lt "$deadline" ] || fail "the demo did not stop within 30 s"
    sleep 0.2
done
grep -q '^All nodes stopped' "$work/demo.out" || fail "the demo did not stop cleanly"
demo=
echo "try_demo: every message arrived exactly once, including after the node failure; the demo stopped cleanly"
