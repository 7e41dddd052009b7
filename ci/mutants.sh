#!/usr/bin/env bash
# Checks that tests catch the deliberate faults in ci/mutants. See docs/internals/verification.md.
# usage: ci/mutants.sh --check | [--shard I/N] [--models] [--changed REVISION | PREFIX...]
source "$(dirname "${BASH_SOURCE[0]}")/lib"
target_folder dev
# Unlike `-p`, this reuses most dependencies from the build of the tests.
cargo build --quiet --workspace --bin folio-mutate

export MUTANTS_DIR=${MUTANTS_DIR:-$FOLIO_TARGET-mutants}
# Some mutants are caught only by the later seeds of a simulation.
export FOLIO_LONG=1 RUST_BACKTRACE=0
# A test's timeout must still end a mutant that hangs, but not a test on a slow machine.
[[ ! ${FOLIO_UNTIMED:-} ]] || export MUTANTS_SECONDS=${MUTANTS_SECONDS:-1800}
# Building takes most of the time, and only a few lines change between builds.
export CARGO_INCREMENTAL=1 CARGO_PROFILE_DEV_DEBUG=0 CARGO_PROFILE_LOOM_DEBUG=0
# With few units, or with inlining across them, one changed line would optimise most of a large crate again.
# The small crates keep both, because their models take longer than their builds.
if [[ " $* " == *' --models '* ]]; then
    export CARGO_PROFILE_LOOM_CODEGEN_UNITS=256 CARGO_PROFILE_LOOM_LTO=off
fi
exec "$CARGO_TARGET_DIR/debug/folio-mutate" "$@"
