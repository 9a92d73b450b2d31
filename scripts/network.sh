#!/usr/bin/env bash
# Undoes a Docker engine's changes to the firewall and IP forwarding, and keeps unrelated changes.
# Run `network.sh save DIRECTORY` before the engine starts, and `network.sh restore DIRECTORY` after it exits.
set -euo pipefail

forwarding=(net.ipv4.ip_forward net.ipv6.conf.all.forwarding net.ipv6.conf.default.forwarding)
families=(iptables ip6tables)

save() {
    local name
    for name in "${forwarding[@]}"; do
        sysctl -e "$name" | tr -d ' '
    done >"$1/forwarding"
    for name in "${families[@]}"; do
        "$name" --list-rules FORWARD 2>/dev/null | head -n 1 >"$1/$name" || true
    done
}

restore() {
    local name policy bridge
    for name in "${families[@]}"; do
        # Remove Docker's chains, and rules that refer to them or to its bridges.
        "$name-save" 2>/dev/null | grep -vE 'DOCKER|docker0|br-[0-9a-f]{12}' | "$name-restore" || true
        read -ra policy <"$1/$name" || continue
        "$name" "${policy[@]}" || true
    done
    for bridge in $(ip -o link show type bridge | grep -oE '^[0-9]+: (docker0|br-[0-9a-f]{12})\b' | cut -d ' ' -f 2); do
        ip link delete "$bridge"
    done
    xargs -r sysctl -q -w <"$1/forwarding" || true
    rm -f "$1/forwarding" "${families[@]/#/$1/}"
}

case "${1:-}" in
    save | restore) "$1" "${2:?specify a directory}" ;;
    *) echo "usage: network.sh save|restore DIRECTORY" >&2; exit 2 ;;
esac
