//! A broker over files that are missing, outdated, damaged or full.
#![cfg(not(any(loom, shuttle, tsan, asan)))]
#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "tests run on the standard library only, and a failed unwrap fails the test"
)]

mod flips;
mod length;
mod node;
mod pairing;
mod repair;
mod replication;
mod space;
mod store;
