# shellcheck shell=bash
# Stand-ins for the commands that need root, systemd or a package registry.
# $MACHINE is the directory that represents the root of this machine's file system.

set -eo pipefail

hostname() { basename "$MACHINE"; }

apt-get() { mkdir -p "$MACHINE"/{etc/holdfast,etc/systemd/system,var/lib/holdfast,usr/local/sbin}; }

# The environment uses the Python of the test, which already has Paho.
python3() {
    [ "$*" = "-m venv venv" ]
    mkdir -p venv/bin
    printf '#!/bin/sh\nexec "%s" "$@"\n' "$PYTHON" >venv/bin/python
    echo '#!/bin/sh' >venv/bin/pip
    chmod +x venv/bin/*
}

systemctl() {
    local units="$MACHINE/etc/systemd/system"
    case "$*" in
    "enable --now holdfast" | "start holdfast")
        holdfast run --config "$MACHINE/etc/holdfast/holdfast.toml" >>service.log 2>&1 &
        service_pid=$!
        ;;
    "stop holdfast") kill "$service_pid" && wait "$service_pid" ;;
    "restart holdfast") systemctl stop holdfast && systemctl start holdfast ;;
    daemon-reload) ;;
    "enable --now "*.timer) grep -q '^OnCalendar=' "$units/$3" && [ -f "$units/${3%.timer}.service" ] ;;
    # Like systemd, this passes none of the shell's variables to the service.
    "start "*.service) env -i PATH="$PATH" "$(sed -n 's/^ExecStart=//p' "$units/$2")" ;;
    *) echo "no stand-in for: systemctl $*" >&2 && return 1 ;;
    esac
}
