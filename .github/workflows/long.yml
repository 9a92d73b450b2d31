name: Long tests

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
    inputs:
      scale:
        description: How many times as long the randomized tests run
        default: "3"

permissions:
  contents: read

jobs:
  areas:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    strategy:
      fail-fast: false
      matrix:
        # Together, these are the areas of `make test-full`.
        areas:
          - crates conformance hostile interop
          - access admin cli harness migration mqtt sinks transports
          - cluster
          - failover storage upgrade
          - resources
          - nemesis swarm
          - cost
          - deploy
    steps:
      - uses: actions/checkout@v6
        with:
          # The upgrade tests build the previous release from the history.
          fetch-depth: 0
      - uses: actions/setup-node@v6
        with:
          node-version-file: .node-version
      # Kubernetes comes from conda-forge.
      - uses: mamba-org/setup-micromamba@v2
      - uses: actions/cache/restore@v5
        with:
          path: |
            ~/.cache/holdfast/target
            ~/.cache/holdfast/previous
          key: holdfast-${{ hashFiles('Cargo.lock', 'rust-toolchain.toml') }}
          restore-keys: holdfast-
      - name: Test
        env:
          AREAS: ${{ matrix.areas }}
          SCALE: ${{ inputs.scale || 3 }}
        # Containers, memory limits and network namespaces require root.
        run: sudo --preserve-env env "PATH=$PATH" make test-full "AREAS=$AREAS" "SCALE=$SCALE"
