//! Configures a connection to a cluster.

use crate::cluster::Cluster;
use crate::error::Error;
use crate::log::LogOptions;

/// Configures and connects a [`Cluster`].
#[derive(Clone, Debug)]
#[must_use = "a builder does nothing until `connect` is called"]
pub struct ClusterBuilder {
    pub(crate) log: LogOptions,
}

impl ClusterBuilder {
    // SKELETON
    pub(crate) fn new(_storage: &str, _etcd: Vec<String>) -> Self {
        Self { log: LogOptions::default() }
    }

    /// Connects to etcd and the bucket.
    ///
    /// # Errors
    /// Fails if an endpoint, the bucket or a credential is wrong.
    pub fn connect(self) -> Result<Cluster, Error> {
        Err(Error::Config("SKELETON".to_owned()))
    }
}
