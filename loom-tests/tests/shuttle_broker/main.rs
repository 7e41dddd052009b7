//! The broker under shuttle: publishing against subscribing, permits by key, closing against everything; exact accounts.
#![cfg(shuttle)]
#![allow(clippy::unwrap_used, reason = "a checked body fails where it unwraps")]
#![allow(clippy::disallowed_types, reason = "what is noted must be no step of the schedule")]

mod publishing;
mod replication;
mod scene;
mod sharing;
