//! Producers and consumers: receipts, reconnects, deduplication, fencing and shutdown.
#![cfg(not(any(loom, shuttle)))]
#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "tests run on the standard library only, and a failed unwrap fails the test"
)]

mod deduplication;
mod drop_order;
mod errors;
mod fencing;
mod lifecycle;
mod outages;
mod producers;
mod publish_all;
mod races;
mod send_receive;
#[path = "../support/mod.rs"]
mod support;
mod threads;
