//! Replication: the replicator against a scripted remote, and brokers that replicate to each other.
#![cfg(not(any(loom, shuttle)))]
#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "tests run on the standard library only, and a failed unwrap fails the test"
)]

mod destination;
mod filters;
mod helpers;
mod limits;
mod manage;
mod markers;
mod network;
mod races;
mod scripted;
mod simulation;
#[path = "../support/mod.rs"]
mod support;
