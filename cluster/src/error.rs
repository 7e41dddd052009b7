//! The crate's error type.

use crate::kv::KvError;

/// An error from connecting to a cluster, or from coordinating with its brokers.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A setting is invalid.
    #[error("{0}")]
    Config(String),
    /// etcd cannot be reached, or has refused a request.
    #[error("{0}")]
    Etcd(String),
    /// The object store cannot be reached, or has refused a request.
    #[error("{0}")]
    Storage(String),
    /// The bucket and etcd do not belong to the same cluster, need a repair, or have a format that is not supported.
    #[error("{0}")]
    Mismatch(String),
    /// The cluster's threads could not be started, or the cluster has been closed.
    #[error("{0}")]
    Stopped(String),
}

impl From<KvError> for Error {
    fn from(error: KvError) -> Self {
        Self::Etcd(error.to_string())
    }
}

/// Returns the message of the innermost source of `error`. The outer ones only say which layer failed.
pub(crate) fn root_cause(error: &(dyn std::error::Error + 'static)) -> String {
    std::iter::successors(Some(error), |&error| error.source()).last().unwrap_or(error).to_string()
}
