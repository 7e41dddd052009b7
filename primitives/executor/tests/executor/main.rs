//! Tests of the executors on real threads and on a manual delegate.
#![cfg(not(any(loom, shuttle)))]
#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "these tests never run in a model, and a failed unwrap fails the test"
)]

mod batches;
mod blocks;
mod bounds;
mod channel;
mod defaults;
mod delay;
mod differential;
mod exit;
mod fallible;
mod flush;
mod inline;
mod ordered;
mod ordered_shutdown;
mod panics;
mod refusal;
mod serial;
#[cfg(feature = "tower-service")]
mod service;
mod shutdown;
#[cfg(feature = "futures-sink")]
mod sink;
mod stalled;
mod stalled_worker;
mod stress;
#[path = "../support/mod.rs"]
mod support;
mod unpublished;
