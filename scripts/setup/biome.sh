#!/usr/bin/env bash
# Prints the path of Biome, the formatter and linter for the dashboard. Installs it into the cache
# directory if it is missing. Requires Node.js and npm.
set -euo pipefail
cd "$(dirname "$0")/../.."
. scripts/env.sh

version="2.6.13"
directory="$HOLDFAST_CACHE/biome/$version"
program="$directory/node_modules/.bin/biome"

if ! "$program" --version >/dev/null 2>&1; then
    if ! command -v npm >/dev/null; then
        echo "biome: npm is not installed: install Node.js with npm" >&2
        exit 1
    fi
    rm -rf "$directory"
    mkdir -p "$directory"
    npm install --loglevel=error --no-audit --no-fund --ignore-scripts --prefix "$directory" \
        "@biomejs/biome@$version" >&2
fi
echo "$program"
