#!/bin/sh
# cargo calls this in place of rustc for the workspace's own crates (scripts/env.sh). Test programs are
# compiled without optimisation, which takes longer than they run. The libraries that they call and the
# broker that they start stay as they are shipped. A cargo profile cannot tell the two apart.
case " $* " in
    *" --test "* | *" --crate-name conformance "*) exec "$@" -C opt-level=0 -C debug-assertions=off ;;
esac
exec "$@"
