#!/usr/bin/env bash
# Installs MkDocs from prebuilt wheels in the cache directory if needed, and prints the path of the program.
set -euo pipefail
cd "$(dirname "$0")/../.."
. scripts/env.sh

requirements=scripts/docs/requirements.txt
directory="$HOLDFAST_CACHE/mkdocs/$(sha256sum "$requirements" | cut -c 1-16)"

if ! "$directory/bin/python3" -c 'import mkdocs, material' 2>/dev/null; then
    rm -rf "$directory"
    python3 -m venv "$directory" >&2
    "$directory/bin/pip" install --quiet --disable-pip-version-check --only-binary :all: -r "$requirements" >&2
fi
echo "$directory/bin/mkdocs"
