#!/bin/sh
# cargo calls this in place of rustc for the workspace's own crates (scripts/env.sh). Test programs are
# compiled without optimization, which would take longer than they run. The libraries that they call and the
# broker that they start stay as the profile specifies. A cargo profile cannot tell the two apart.
#
# The path of this script is part of cargo's hash, so checkouts that share a target directory never use
# each other's workspace artifacts.
case " $* " in
    *" --test "* | *" --crate-name conformance "*) ;;
    *) exec "$@" ;;
esac
# Without optimization rustc enables debug assertions by default; keep the setting of the profile.
case " $* " in
    *" debug-assertions=on "*) exec "$@" -C opt-level=0 ;;
    *) exec "$@" -C opt-level=0 -C debug-assertions=off ;;
esac
