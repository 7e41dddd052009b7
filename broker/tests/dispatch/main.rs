//! Which consumer gets which message, when, and how often.
#![cfg(not(any(loom, shuttle)))]
#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "tests run on the standard library only, and a failed unwrap fails the test"
)]

mod care;
mod consumers;
mod delays;
mod ends;
mod handovers;
mod keys;
mod order;
mod permits;
mod priority;
mod rates;
mod release;
mod retries;
mod sharing;
// Channels of the standard library report themselves under ThreadSanitizer.
#[cfg(not(tsan))]
mod sharing_threads;
mod sharing_trouble;
mod single_active;
mod stalled;
mod subscriptions;
#[path = "../support/mod.rs"]
mod support;
