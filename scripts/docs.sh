#!/usr/bin/env bash
# Builds the manual as a site in target/site, and fails if a link of the site is broken.
set -euo pipefail
cd "$(dirname "$0")/.."

site=target/site
mkdocs="$(scripts/setup/mkdocs.sh)"
project="$(mktemp -d)"
trap 'rm -rf "$project"' EXIT

python3 scripts/docs/stage.py "$project"
"$mkdocs" build --strict --config-file "$project/mkdocs.yml" --site-dir "$PWD/$site"
python3 scripts/docs/check_links.py "$site"
echo "docs: to read and search the manual at http://127.0.0.1:8000, run: python3 -m http.server -b 127.0.0.1 -d $site"
