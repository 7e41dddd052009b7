# Builds the binaries, the wheels and the images, and attaches them to the run. It publishes nothing.
name: release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  binary:
    name: binary and wheel (${{ matrix.platform }})
    strategy:
      fail-fast: false
      matrix:
        include:
          # The container sets the oldest glibc that the binary runs with.
          - { platform: linux-x86_64, runner: ubuntu-24.04, container: "rust:1.100-bookworm" }
          - { platform: linux-aarch64, runner: ubuntu-24.04-arm, container: "rust:1.100-bookworm" }
          - { platform: macos-arm64, runner: macos-15, container: "" }
          - { platform: macos-x86_64, runner: macos-15-intel, container: "" }
    runs-on: ${{ matrix.runner }}
    container: ${{ matrix.container }}
    timeout-minutes: 150
    defaults:
      run:
        shell: bash
    env:
      MACOSX_DEPLOYMENT_TARGET: "11.0"
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - if: runner.os == 'Linux'
        run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: mamba-org/setup-micromamba@v2
        with:
          environment-name: tools
          create-args: python=3.14
      - run: echo "$MAMBA_ROOT_PREFIX/envs/tools/bin" >>"$GITHUB_PATH"
      - if: runner.os == 'macOS'
        run: rustup toolchain install 1.100 --profile minimal && rustup default 1.100
      - run: rustup component add llvm-tools
      - run: packaging/build-binary
      - name: Pack the binary
        env:
          NAME: folio-${{ matrix.platform }}
        run: |
          mkdir dist "$NAME"
          cp target/dist/folio LICENSE-APACHE LICENSE-MIT "$NAME"
          python3 packaging/notices.py >"$NAME/THIRD-PARTY-NOTICES"
          tar -czf "dist/$NAME.tar.gz" "$NAME"
      - name: Build and test the wheel
        run: |
          python3 -m venv target/venv
          export PATH=$PWD/target/venv/bin:$PATH
          pip install --requirement packaging/requirements.txt --requirement packaging/tests/requirements.txt
          packaging/build-wheel target/dist/folio dist
          pip install dist/*.whl
          pytest packaging/tests/test_wheel.py
      - uses: actions/upload-artifact@v4
        with:
          name: folio-${{ matrix.platform }}
          path: dist
          if-no-files-found: error

  image:
    name: image (${{ matrix.platform }})
    strategy:
      fail-fast: false
      matrix:
        include:
          - { platform: amd64, runner: ubuntu-24.04 }
          - { platform: arm64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 150
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: docker build --file packaging/Dockerfile --tag folio .
      - name: Publish and consume a message
        run: |
          docker compose --file packaging/compose/compose.yaml up --wait
          folio=(docker compose --file packaging/compose/compose.yaml exec -T folio folio)
          "${folio[@]}" produce orders -m hello
          test "$(timeout 60 "${folio[@]}" consume orders --from earliest --count 1)" = hello
      - run: docker save folio | gzip >folio-image.tar.gz
      - uses: actions/upload-artifact@v4
        with:
          name: folio-image-${{ matrix.platform }}
          path: folio-image.tar.gz
          if-no-files-found: error
