#!/bin/sh
# Cargo calls this in place of scripts/rustc.sh for the development build (scripts/dev.sh).
# The path of this script is part of Cargo's hash, so the two builds never replace each other's artifacts.
case " $* " in
    *" --print="* | *" -vV "*) exec "$@" ;;
    # The state machine asserts its invariants, so that the process tests and the swarm check them.
    *" --crate-name raft_store "*) set -- "$@" -C debug-assertions=on ;;
esac
exec "$(dirname "$0")/rustc.sh" "$@" -C opt-level=1 -C codegen-units=256 -C lto=off \
    -C "incremental=$CARGO_BUILD_BUILD_DIR/development/incremental"
