# Runs the checks that every commit on main must pass: each part of .ci/run in its own job.
name: checks

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:

permissions:
  contents: read

env:
  # The speed of a hosted runner varies, so only the job's timeout applies.
  FOLIO_UNTIMED: 1

jobs:
  list:
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    outputs:
      parts: ${{ steps.list.outputs.parts }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - id: list
        run: |
          parts=$(.ci/run --json)
          echo "parts=$parts" >>"$GITHUB_OUTPUT"

  part:
    name: ${{ matrix.part }}
    needs: list
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(needs.list.outputs.parts) }}
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      # The version is fixed, because each release of clippy adds lints.
      - run: rustup toolchain install 1.100 --profile minimal --component clippy,rustfmt && rustup default 1.100
      # With micromamba, the scripts download Python, and cargo-deny instead of compiling it.
      - uses: mamba-org/setup-micromamba@v2
      - uses: Swatinem/rust-cache@v2
        with:
          key: ${{ matrix.part }}
          # These are the target folders in which .ci/run builds.
          workspaces: |
            . -> target
            . -> target-loom
          # Pull requests read the caches of main. Their own would evict those.
          save-if: ${{ github.ref == 'refs/heads/main' }}
      - run: .ci/run "$PART"
        env:
          PART: ${{ matrix.part }}
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: logs-${{ matrix.part }}
          path: target/ci-logs
