//! Connects a server to the stores of its cluster.

use folio_cluster::{Cluster, ImportTarget};

use super::Urls;
use crate::config::Settings;
use crate::error::Error;
use crate::limits::{self, SMALL_FRAME_BYTES};

/// The size of the cache of what was read from the bucket, if the memory budget allows it.
const MAX_CACHE_BYTES: usize = 128 << 20;
/// The size of the log's buffer during an import, if the memory budget allows it.
const MAX_IMPORT_BUFFER_BYTES: usize = 128 << 20;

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
    let mut builder = settings.storage.builder().map_err(Error::Config)?;
    if let Some(budget) = settings.memory_budget {
        builder =
            builder.cache_bytes(usize::try_from(budget / 16).unwrap_or(usize::MAX).min(MAX_CACHE_BYTES));
    }
    let buffer_bytes =
        admitted.saturating_add(settings.storage.object_bytes).max(limits::max_entry_bytes(&limits));
    Ok(builder.buffer_bytes(buffer_bytes).max_entry_bytes(limits::max_entry_bytes(&limits)).connect()?)
}

/// Returns the etcd servers and the bucket that `settings` name, as the destination of an import.
pub fn import_target(settings: &Settings) -> Result<ImportTarget, Error> {
    let buffer_bytes = settings.budget_share(4).min(MAX_IMPORT_BUFFER_BYTES);
    Ok(settings.storage.builder().map_err(Error::Config)?.import_target(buffer_bytes)?)
}
