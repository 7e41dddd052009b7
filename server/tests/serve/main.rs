//! Tests the server through its sockets, with a blocking client that sends exactly what a test asks for.
#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "tests use real sockets and threads, and a failed unwrap fails the test"
)]

mod acks;
mod admin;
mod admission;
mod backup;
#[cfg(unix)]
mod binary;
mod client;
mod cluster;
mod compaction;
mod compatibility;
mod configuration;
mod console;
mod consume;
mod http;
mod import;
mod input;
mod layouts;
mod lifecycle;
mod limits;
mod listeners;
mod migrate;
#[cfg(unix)]
mod model;
mod monitoring;
mod phrases;
mod policies;
mod process;
mod protocol;
mod public_api;
mod publish;
mod ranges;
mod replication;
mod requests;
mod schemas;
mod security;
mod topics;
mod transactions;
mod watchers;
mod websocket;
