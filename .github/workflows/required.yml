# Runs the parts of ci/full's `required` tier that a pull request affects, each in its own job.
name: required

on:
  pull_request:

permissions:
  contents: read

concurrency:
  group: required-${{ github.ref }}
  cancel-in-progress: true

env:
  # The speed of a hosted runner varies, so only the job's timeout applies.
  FOLIO_UNTIMED: 1
  # The checkout is a merge of the pull request into its base, which is the first parent.
  BASE: HEAD^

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
          fetch-depth: 2
      - id: list
        run: |
          parts=$(ci/full --json --tier required --changed "$BASE")
          echo "parts=$parts" >>"$GITHUB_OUTPUT"

  # These jobs have no build cache. Main never runs them, and caches of pull requests would evict those of main.
  part:
    name: ${{ matrix.part }}
    needs: list
    # An empty matrix is an error.
    if: needs.list.outputs.parts != '[]'
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(needs.list.outputs.parts) }}
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          # The API check builds the last release.
          fetch-depth: 0
      - run: rustup toolchain install 1.100 --profile minimal && rustup default 1.100
      - uses: mamba-org/setup-micromamba@v2
        with:
          environment-name: tools
          create-args: python=3.14 openjdk=25 maven
      - run: echo "$MAMBA_ROOT_PREFIX/envs/tools/bin" >>"$GITHUB_PATH"
      - run: ci/full --changed "$BASE" "$PART"
        env:
          PART: ${{ matrix.part }}
