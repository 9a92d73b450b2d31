#!/usr/bin/env bash
# Prints a folder of Node.js modules for the tests, made in the cache folder when needed: the client mqtt.js,
# and playwright-core, which drives a browser.
set -euo pipefail
cd "$(dirname "$0")/../.."
. scripts/env.sh

requirements=(mqtt@5.16.0 playwright-core@1.64.1)
folder="$HOLDFAST_CACHE/node/${requirements[0]}+${requirements[1]}"
modules="$folder/node_modules"

if ! NODE_PATH="$modules" node -e "require('mqtt'); require('playwright-core')" 2>/dev/null; then
    rm -rf "$folder"
    mkdir -p "$folder"
    npm install --silent --no-audit --no-fund --ignore-scripts --prefix "$folder" "${requirements[@]}" >&2
fi
echo "$modules"
