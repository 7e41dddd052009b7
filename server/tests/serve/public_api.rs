//! Uses the whole public API of [`Error`] and [`Limits`], so that a breaking change fails to compile.
//!
//! `ci/semver` checks the rest of the crate, but cannot follow these two re-exports from `folio-service`. Add
//! each new variant, field, method and trait implementation here.

use std::error::Error as StdError;
use std::fmt::Debug;
use std::io;
use std::net::SocketAddr;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::time::Duration;

use folio::{Error, Limits, Server};
use folio_broker::ledger::LedgerOpenError;

const fn assert_plain_data<T>()
where
    T: Copy + Debug + Default + Eq + Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + 'static,
{
}

const fn assert_error<T>()
where
    T: StdError + From<folio_broker::Error> + From<folio_cluster::Error> + Send + Sync + Unpin + 'static,
{
}

const _: () = assert_plain_data::<Limits>();
const _: () = assert_error::<Error>();

// A tuple variant coerces to a function pointer only if callers can construct it from exactly these fields.
const _: fn(SocketAddr, io::Error) -> Error = Error::Listen;
const _: fn(SocketAddr) -> Error = Error::Unauthenticated;
const _: fn(&'static str) -> Error = Error::Limits;
const _: fn(String) -> Error = Error::Config;
const _: fn(folio_broker::Error) -> Error = Error::Broker;
const _: fn(LedgerOpenError) -> Error = Error::Catalog;
const _: fn(folio_cluster::Error) -> Error = Error::Cluster;
const _: fn(io::Error) -> Error = Error::Threads;
const _: fn(String) -> Error = Error::ImportSource;
const _: fn(String) -> Error = Error::ImportInterrupted;

// This variant is non-exhaustive, so callers can only match it.
const _: fn(Error) -> Option<(String, String)> = |error| match error {
    Error::DamagedRecord { name, cause, .. } => Some((name, cause)),
    _ => None,
};

#[test]
fn limits_have_their_documented_defaults() {
    let limits = Limits::default();

    assert_eq!(limits.max_message_bytes, 5_usize << 20);
    assert_eq!(limits.max_connections, 10_000_usize);
    assert_eq!(limits.max_producers, 50_000_usize);
    assert_eq!(limits.max_consumers, 50_000_usize);
    assert_eq!(limits.max_buffered_bytes, 64_usize << 20);
    assert_eq!(limits.keep_alive, Duration::from_secs(30));
}

#[test]
fn builder_takes_the_exported_limits_and_returns_the_exported_error() {
    let mut limits = Limits::default();
    limits.keep_alive = Duration::ZERO;

    let error: Error = Server::builder().limits(limits).in_memory().unwrap_err();

    assert!(matches!(error, Error::Limits(cause) if cause.contains("keep_alive")), "{error}");
}

#[test]
fn errors_name_their_cause_once() {
    let address = SocketAddr::from(([127, 0, 0, 1], 0));
    let listen = Error::Listen(address, io::ErrorKind::AddrInUse.into());
    let threads = Error::Threads(io::ErrorKind::OutOfMemory.into());
    let catalog = Error::Catalog(LedgerOpenError::Name { bytes: 0 });

    for error in [listen, threads, catalog] {
        assert!(error.to_string().contains(": ") && error.source().is_none(), "{error}");
    }
}
