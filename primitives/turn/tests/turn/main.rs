//! Tests of turns on real threads and on a manual executor.
#![cfg(not(any(loom, shuttle)))]
#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "these tests never run in a model, and a failed unwrap fails the test"
)]

mod handover;
mod inline;
mod panics;
mod read_more;
mod single_thread;
mod stalled;
mod stress;
mod support;
