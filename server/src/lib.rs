//! The server of `folio serve`: a broker that Apache Pulsar's clients can connect to.
//!
//! A test can start one on a free port:
//!
//! ```toml
//! [dependencies]
//! folio = { path = "../folio/server" } # the registry's `folio` is another project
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

mod builder;
mod import;
mod repair;
mod server;

#[doc(hidden)]
pub use folio_admin::cli;
pub use folio_broker::{BackupError, BackupReport};
#[cfg(fuzzing)]
pub use folio_net::connection::fuzzing;
pub use folio_service::error::Error;
pub use folio_service::limits::Limits;

pub use self::builder::ServerBuilder;
pub use self::import::{ImportReport, import_into};
pub use self::repair::{repair, repair_directory, repair_topics};
pub use self::server::Server;
