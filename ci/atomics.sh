#!/usr/bin/env bash
# Checks that loom executes each atomic operation in primitives/ and cache/, needs each ordering, and needs
# each read-modify-write to be one step.
# See docs/internals/verification.md.
# usage: ci/atomics.sh --check | coverage | weaken | split [OPTION]... [PATH]...      --help explains these
# shellcheck source=ci/lib
source "$(dirname "${BASH_SOURCE[0]}")/lib"
target_folder dev
# Unlike `-p`, this reuses most dependencies from the build of the tests.
cargo build --quiet --workspace --bin folio-mutate

reset_loom_settings
export RUST_BACKTRACE=0
exec "$CARGO_TARGET_DIR/debug/folio-mutate" atomics "$@"
