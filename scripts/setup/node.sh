#!/usr/bin/env bash
# Installs the MQTT.js client and playwright-core (for browser tests) in the cache directory if needed,
# and prints the path of their node_modules.
set -euo pipefail
cd "$(dirname "$0")/../.."
. scripts/env.sh

requirements=(mqtt@5.18.1 playwright-core@1.66.1)
directory="$HOLDFAST_CACHE/node/${requirements[0]}+${requirements[1]}"
modules="$directory/node_modules"

if ! NODE_PATH="$modules" node -e "require('mqtt'); require('playwright-core')" 2>/dev/null; then
    rm -rf "$directory"
    mkdir -p "$directory"
    npm install --silent --no-audit --no-fund --ignore-scripts --prefix "$directory" "${requirements[@]}" >&2
fi
echo "$modules"
