#!/usr/bin/env bash
# Installs Schemathesis in the cache directory if needed, and prints its path. It tests the admin API
# against the OpenAPI document.
set -euo pipefail
cd "$(dirname "$0")/../.."
. scripts/env.sh

requirement="schemathesis==4.32.5"
directory="$HOLDFAST_CACHE/python/$requirement"
program="$directory/bin/schemathesis"

if ! "$program" --version >/dev/null 2>&1; then
    rm -rf "$directory"
    mkdir -p "$(dirname "$directory")"
    python3 -m venv "$directory" >&2
    "$directory/bin/pip" install --quiet --disable-pip-version-check "$requirement" >&2
fi
echo "$program"
