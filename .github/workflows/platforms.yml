# Runs the libraries' tests on the systems that ci/platforms can only compile for.
name: platforms

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:

permissions:
  contents: read

jobs:
  libraries:
    name: libraries (${{ matrix.system }})
    strategy:
      fail-fast: false
      matrix:
        include:
          - { system: macos, runner: macos-15, more: "-p folio-log -p folio-ledger -p folio-broker -p folio-client" }
          # The tests of the other libraries copy locked files, and expect slashes in paths.
          - { system: windows, runner: windows-2025, more: "" }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    defaults:
      run:
        shell: bash
    steps:
      # The licence files and some test helpers are symbolic links, which Git for Windows otherwise checks out as text.
      - run: git config --global core.symlinks true
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup toolchain install 1.100 --profile minimal && rustup default 1.100
      - run: >-
          cargo test --locked --no-fail-fast
          -p folio-sync -p folio-executor -p folio-completer -p folio-turn -p folio-range-cache
          -p folio-cache -p folio-wire ${{ matrix.more }}
      # This leaves out the file store's tests, which are only type-checked for Windows.
      - if: ${{ !cancelled() && matrix.system == 'windows' }}
        run: |
          cargo test --locked --no-fail-fast -p folio-log --lib --test log
          cargo test --locked -p folio-log --doc
