//! The embedded API: builders, clients, the catalogue and policies.
#![cfg(not(any(loom, shuttle)))]
#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "tests run on the standard library only, and a failed unwrap fails the test"
)]

mod age_quotas;
mod catalog;
mod chunks;
mod compaction;
mod consumers;
mod deduplication;
mod delays;
mod expiry;
mod helpers;
mod inherited;
mod keys;
mod lifecycle;
mod memory;
mod mixed_batches;
mod ownership;
mod producers;
mod queues;
mod quotas;
mod reader_ends;
mod readers;
mod redelivery;
mod retention;
mod skips;
mod space;
#[path = "../support/mod.rs"]
mod support;
mod transactions;
mod unknown_fields;
