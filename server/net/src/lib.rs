//! The Folio server's connections: Pulsar's binary protocol, and the WebSocket sessions built on it.
//!
//! This crate is an internal part of `folio`, and its API can change in any release.
#![forbid(unsafe_code)]
#![allow(clippy::disallowed_types, reason = "the server uses real threads and is not model-checked")]
#![allow(
    missing_docs,
    missing_debug_implementations,
    clippy::missing_errors_doc,
    clippy::missing_panics_doc,
    clippy::return_self_not_must_use,
    reason = "items are public only for the other parts of the server"
)]

pub mod accept;
pub mod connection;
mod linger;
mod pipe;
mod relay;
mod socket;
pub mod websocket;
