# Runs every part of ci/full, including those that are too slow for a merge.
name: weekly

on:
  schedule:
    - cron: "17 2 * * 6"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  full:
    strategy:
      fail-fast: false
      matrix:
        # All parts together take longer than one job may.
        shard: [1, 2, 3, 4, 5, 6, 7, 8]
    runs-on: ubuntu-24.04
    # Some parts need Debian and root, mount file systems, or create network namespaces.
    container:
      image: rust:1.100-bookworm
      options: --privileged --init
    timeout-minutes: 360
    defaults:
      run:
        shell: bash
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          # The API and upgrade checks build the last release.
          fetch-depth: 0
      - uses: mamba-org/setup-micromamba@v2
        with:
          environment-name: tools
          create-args: python=3.14 openjdk=25 maven nodejs=26
      - run: echo "$MAMBA_ROOT_PREFIX/envs/tools/bin" >>"$GITHUB_PATH"
      - uses: actions/setup-go@v6
        with:
          go-version-file: tests/interop/go/go.mod
          cache: false
      - name: Install the tools
        run: |
          apt-get update
          apt-get install --yes --no-install-recommends iproute2
          rustup component add clippy rustfmt
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
      # The timeouts of the other parts do not allow for these builds.
      - run: ci/full build
      - name: Run this job's share of the parts
        env:
          SHARD: ${{ matrix.shard }}/${{ strategy.job-total }}
        run: ci/full --list | cut -d ' ' -f 1 | split --number="r/$SHARD" | xargs ci/full
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: logs-${{ matrix.shard }}
          path: target/ci-logs
