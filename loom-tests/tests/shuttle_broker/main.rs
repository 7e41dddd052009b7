//! Shuttle tests of the broker: publishing, dispatch, flow control, replication and shutdown.
#![cfg(shuttle)]
#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]
#![allow(clippy::disallowed_types, reason = "std types hide test bookkeeping from shuttle")]

mod fixture;
mod publishing;
mod replication;
mod sharing;
mod transactions;
