#!/usr/bin/env bash
# Provides a Docker engine for the tests.
#
#   engine.sh start   use the running engine, or start dockerd if possible; then pull debian:bookworm-slim,
#                     or build it with debootstrap if no registry is reachable
#   engine.sh stop    stop the engine that `start` started, and restore the firewall and IP forwarding
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/env.sh

directory="$HOLDFAST_CACHE/deploy"
pid_file="$directory/dockerd.pid"
network="$directory/network"
base="debian:bookworm-slim"
mkdir -p "$directory"

is_running() { docker info >/dev/null 2>&1; }

start() {
    if ! is_running; then
        if ! command -v dockerd >/dev/null 2>&1 || [ "$(id -u)" -ne 0 ]; then
            echo "engine: Docker is not running, and starting it requires dockerd and root" >&2
            return 1
        fi
        mkdir -p "$network"
        scripts/network.sh save "$network"
        setsid dockerd >"$directory/dockerd.log" 2>&1 </dev/null &
        echo $! >"$pid_file"
        for _ in {1..60}; do
            is_running && break
            kill -0 "$(cat "$pid_file")" 2>/dev/null || break
            sleep 1
        done
        if ! is_running; then
            tail -n 5 "$directory/dockerd.log" >&2
            stop
            return 1
        fi
    fi
    docker image inspect "$base" >/dev/null 2>&1 || docker pull --quiet "$base" >/dev/null 2>&1 || make_base
}

make_base() {
    local mirror work
    mirror="$(sed -nE 's/^URIs: *([^ ]+).*/\1/p' /etc/apt/sources.list.d/debian.sources | head -n 1)"
    work="$(mktemp -d)"
    echo "engine: cannot pull $base; building a substitute, which takes about two minutes" >&2
    if ! debootstrap --variant=minbase bookworm "$work/tree" "$mirror" >"$directory/debootstrap.log" 2>&1; then
        tail -n 5 "$directory/debootstrap.log" >&2
        rm -rf "$work"
        return 1
    fi
    rm -rf "$work"/tree/var/cache/apt/archives/*.deb "$work"/tree/var/lib/apt/lists/* "$work"/tree/usr/share/{doc,man}/*
    tar -C "$work/tree" -c . | docker import -c 'CMD ["bash"]' - "$base" >/dev/null
    rm -rf "$work"
}

stop() {
    [ -e "$pid_file" ] || return 0
    local pid
    pid="$(cat "$pid_file")"
    rm -f "$pid_file"
    kill "$pid" 2>/dev/null || true
    for _ in {1..60}; do
        if ! kill -0 "$pid" 2>/dev/null; then
            scripts/network.sh restore "$network"
            return 0
        fi
        sleep 1
    done
}

case "${1:-}" in
    start) start ;;
    stop) stop ;;
    *) echo "usage: engine.sh start|stop" >&2; exit 2 ;;
esac
