//! The error of the library's public functions.

use std::io;
use std::net::SocketAddr;

use folio_broker::ledger::LedgerOpenError;

/// An error from starting or stopping a server.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A listener could not be opened, for example because its port is in use.
    #[error("cannot listen on {0}: {1}")]
    Listen(SocketAddr, io::Error),
    /// The address is reachable from other machines, which needs authentication or
    /// `ServerBuilder::allow_unauthenticated`.
    #[error("{0} is not a loopback address, and the server has no authentication")]
    Unauthenticated(SocketAddr),
    /// One of the [`Limits`](crate::limits::Limits) is invalid.
    #[error("invalid limit: {0}")]
    Limits(&'static str),
    /// A setting is invalid, or names a key or certificate that cannot be used.
    #[error("invalid configuration: {0}")]
    Config(String),
    /// The store could not be opened or closed.
    #[error(transparent)]
    Broker(#[from] folio_broker::Error),
    /// The partitioned topics and namespace policies could not be loaded.
    #[error("cannot load the catalogue: {0}")]
    Catalog(LedgerOpenError),
    /// The stored settings of a tenant, a namespace, a topic, a remote cluster or the server are damaged.
    #[error(
        "the record {name} is damaged: {cause}; restore a backup, or run `folio inspect` and `folio repair`"
    )]
    #[non_exhaustive]
    DamagedRecord {
        /// The record's name, such as `folio://namespace/shop/eu`.
        name: String,
        /// What is wrong with it.
        cause: String,
    },
    /// etcd or the bucket could not be used, or the server could not hand over its topics.
    #[error(transparent)]
    Cluster(#[from] folio_cluster::Error),
    /// The server's threads could not be started, or have panicked.
    #[error("cannot run the server's threads: {0}")]
    Threads(io::Error),
    /// The source of an import is open, is damaged or exceeds a limit of the cluster. Nothing was written.
    #[error("cannot import the source: {0}")]
    ImportSource(String),
    /// An import has begun, and has then failed. Brokers cannot start until it has been resumed.
    #[error("the import was interrupted: {0}")]
    ImportInterrupted(String),
}
