name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  ci:
    runs-on: ubuntu-24.04
    # The limit allows for an empty cache.
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v6
        with:
          # The upgrade tests build the previous release from the history.
          fetch-depth: 0
      - uses: actions/setup-node@v6
        with:
          node-version-file: .node-version
      # actionlint comes from conda-forge.
      - uses: mamba-org/setup-micromamba@v2
      - uses: actions/cache@v5
        with:
          path: |
            ~/.cache/holdfast/target
            ~/.cache/holdfast/previous
          key: holdfast-${{ hashFiles('Cargo.lock', 'rust-toolchain.toml') }}
          restore-keys: holdfast-
      - name: Lint and test
        # The tests with memory limits, small disks and network namespaces require root.
        run: sudo --preserve-env env "PATH=$PATH" .ci/run
      - name: Make the cache readable
        run: sudo chown -R "$USER" ~/.cache/holdfast
