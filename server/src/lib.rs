//! The server of `folio serve`: a broker that Apache Pulsar's clients can connect to.
//!
//! A test can start one on a free port:
//!
//! ```toml
//! [dependencies]
//! folio = { path = "../folio/server" } # not published yet
//! ```
//!
//! ```
//! fn main() -> Result<(), folio::Error> {
//!     let server = folio::Server::builder().in_memory()?; // or `.open("data")`
//!     assert!(server.url().starts_with("pulsar://127.0.0.1:"));
//!     server.shutdown()?;
//!     Ok(())
//! }
//! ```
//!
//! The server runs on its own threads, so it works with any async runtime or none. It logs with [`tracing`].
#![forbid(unsafe_code)]
#![allow(clippy::disallowed_types, reason = "the server uses real threads and is not model-checked")]

mod accept;
mod admin;
mod builder;
mod catalog;
#[doc(hidden)]
pub mod cli;
mod cluster;
mod config;
mod connection;
mod error;
mod limits;
mod names;
mod policy;
mod refusal;
mod repair;
mod replication;
mod schema;
mod security;
mod server;
mod service;
mod socket;
mod stats;
mod topics;
mod transient;
mod transport;
mod util;
mod websocket;

pub use self::builder::ServerBuilder;
#[cfg(any(test, fuzzing))]
pub use self::connection::fuzzing;
pub use self::error::Error;
pub use self::limits::Limits;
pub use self::repair::repair;
pub use self::server::Server;
