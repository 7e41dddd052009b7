//! Tests of the completer on real threads.
#![cfg(not(any(loom, shuttle)))]
#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "these tests never run in a model, and a failed unwrap fails the test"
)]

mod depth;
mod environment;
mod exit;
mod policy;
mod refusal;
mod stalled;
#[path = "../support/mod.rs"]
mod support;
mod trampoline;
