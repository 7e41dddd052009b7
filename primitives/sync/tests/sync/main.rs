//! Tests of the synchronization wrappers and the test utilities.
#![cfg(not(any(loom, shuttle)))]
#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "these tests never run in a model, and a failed unwrap fails the test"
)]

mod jobs;
mod manual_executor;
mod manual_timers;
mod pause;
mod switch;
mod time;
