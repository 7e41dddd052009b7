//! Connects a server to the stores of its cluster.

use folio_cluster::Cluster;

use super::Urls;
use crate::config::Settings;
use crate::error::Error;
use crate::limits::{self, SMALL_FRAME_BYTES};

/// Connects to the etcd servers and the bucket that `settings` name.
pub fn connect(settings: &Settings) -> Result<Cluster, Error> {
    // Checked first, because connecting to an empty bucket creates a cluster in it.
    let limits = settings.limits;
    limits::validate(&limits).map_err(Error::Limits)?;
    Urls::advertised(settings).map_err(Error::Config)?;
    // The log must accept all that the connections admit: the publish buffer, the large frames and replicated
    // entries that have limits of the same size, and one more read from each connection.
    let admitted = limits
        .max_buffered_bytes
        .saturating_mul(3)
        .saturating_add(limits.max_connections.saturating_mul(SMALL_FRAME_BYTES));
    let builder = settings.storage.builder().map_err(Error::Config)?;
    let buffer_bytes =
        admitted.saturating_add(settings.storage.object_bytes).max(limits::max_entry_bytes(&limits));
    Ok(builder.buffer_bytes(buffer_bytes).max_entry_bytes(limits::max_entry_bytes(&limits)).connect()?)
}
