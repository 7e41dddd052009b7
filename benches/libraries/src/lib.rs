//! Benchmarks of the building blocks, the cache and the ledger, and the runner that checks them against targets.
//!
//! A plain `cargo bench` builds this crate, so it must not depend on the broker or on a peer that is slow to build.
//! Those benchmarks are in `folio-benches`, whose `ratios` command runs the groups of both crates.
#![forbid(unsafe_code)]
#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "benchmarks are not model-checked, so they use std threads, atomics and clocks"
)]

pub mod fixtures;
pub mod groups;
pub mod runner;
