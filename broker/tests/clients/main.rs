//! Those who publish and consume: what they are told, whatever becomes of them, of the topic, and of its owner.
#![cfg(not(any(loom, shuttle)))]
#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "tests run on the standard library only, and a failed unwrap fails the test"
)]

mod aliases;
mod back;
mod deduplication;
mod drop_order;
mod ends;
mod errors;
mod outages;
mod owners;
mod producers;
mod racing;
#[path = "../support/mod.rs"]
mod support;
mod threads;
mod together;
