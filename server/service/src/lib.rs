//! The state of the Folio server, and the operations that its connections and its admin API share.
//!
//! This crate is an internal part of `folio`, and its API can change in any release.
//!
//! Large operations return boxed futures. An `async fn` is compiled in each crate that polls it, together with all that
//! it awaits, whereas a boxed future is compiled once, here.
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

pub mod catalog;
pub mod cluster;
pub mod config;
pub mod error;
pub mod limits;
pub mod memory;
pub mod names;
pub mod policy;
pub mod refusal;
pub mod replication;
pub mod schema;
pub mod security;
pub mod service;
pub mod stats;
pub mod topics;
pub mod transient;
pub mod transport;
pub mod util;
