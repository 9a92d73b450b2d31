#!/usr/bin/env bash
# Checks Python files with Ruff and mypy, and shell scripts with ShellCheck, except for those listed in
# scripts/unlinted. Tests need no type annotations, so mypy skips them. Checks the workflows with actionlint.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/env.sh

requirements=("ruff==0.17.9" "mypy==2.5.0")
tools="$HOLDFAST_CACHE/linters/$(IFS=,; echo "${requirements[*]}")"
if [ ! -x "$tools/bin/ruff" ] || [ ! -x "$tools/bin/mypy" ]; then
    rm -rf "$tools"
    python3 -m venv "$tools"
    "$tools/bin/pip" install --quiet --disable-pip-version-check "${requirements[@]}"
fi

# files SUFFIX: prints the files with this suffix that are checked.
files() {
    find . -name "*.$1" -not -path './.git/*' -not -path './target/*' -not -path '*/node_modules/*' -printf '%P\n' |
        grep -vxFf scripts/unlinted | sort
}

mapfile -t python < <(files py)
mapfile -t typed < <(files py | grep -Ev '(^|/)tests/')
mapfile -t shell < <(files sh)
"$tools/bin/ruff" format --no-cache --check "${python[@]}"
"$tools/bin/ruff" check --no-cache "${python[@]}"
"$tools/bin/mypy" --strict --follow-imports=silent --cache-dir "$tools/mypy" "${typed[@]}"
shellcheck --external-sources "${shell[@]}"

actionlint_version=1.7.12
actionlint="$HOLDFAST_CACHE/linters/actionlint-$actionlint_version"
if [ ! -x "$actionlint/bin/actionlint" ]; then
    if ! command -v micromamba >/dev/null && [ -z "${CI:-}" ]; then
        echo "lint: skipping the workflows, because installing actionlint requires micromamba" >&2
        exit 0
    fi
    micromamba create --yes --quiet --prefix "$actionlint" --channel conda-forge "actionlint=$actionlint_version" >&2
fi
"$actionlint/bin/actionlint" .github/workflows/*.yml
