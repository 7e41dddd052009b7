//! Stores the current snapshot in a log of its own.
//!
//! The entries are chunks of the snapshot's data, and the value is a [`Manifest`]. A crash during a save leaves the
//! previous manifest and its chunks in place. The next save removes the unused chunks.

use std::io;
use std::ops::Range;

use folio_log::{Log, WriteBatch};
use openraft::type_config::alias::{SnapshotMetaOf, SnapshotOf};
use serde::{Deserialize, Serialize};

use crate::Types;

/// The size of a chunk. It is within the limit on an entry for any size of the store's segments.
const CHUNK_BYTES: usize = 16 << 10;

pub(crate) type Snapshot = SnapshotOf<Types, Vec<u8>>;

pub(crate) struct Snapshots {
    log: Log,
}

#[derive(Deserialize, Serialize)]
struct Manifest {
    meta: SnapshotMetaOf<Types>,
    chunks: Range<u64>,
}

impl Snapshots {
    pub(crate) fn new(log: Log) -> Self {
        Self { log }
    }

    /// Returns the current snapshot, if one was saved.
    pub(crate) async fn load(&self) -> io::Result<Option<Snapshot>> {
        let Some(Manifest { meta, chunks }) = self.manifest()? else { return Ok(None) };

        let mut data = Vec::new();
        for chunk in self.log.read(chunks).await.map_err(io::Error::other)? {
            data.extend_from_slice(&chunk.payload);
        }
        Ok(Some(Snapshot { meta, snapshot: data }))
    }

    /// Replaces the current snapshot durably, unless it is newer.
    pub(crate) async fn save(&mut self, meta: &SnapshotMetaOf<Types>, data: &[u8]) -> io::Result<()> {
        // A cancelled save can still replace the manifest, and a failed one has dropped the futures of its chunks.
        self.log.resume_appends().await.map_err(io::Error::other)?;

        // A snapshot from the leader can overtake one that this node is building.
        let current = self.manifest()?;
        if current.as_ref().is_some_and(|current| current.meta.last_log_id > meta.last_log_id) {
            return Ok(());
        }

        // The chunks of a failed save may be what has filled the disk.
        let start = current.map_or(0, |current| current.chunks.end);
        self.log.truncate_back(start).await.map_err(io::Error::other)?;

        // Queue all chunks before waiting for any, so that they share syncs.
        let mut syncs = Vec::new();
        for chunk in data.chunks(CHUNK_BYTES) {
            syncs.push(self.log.append_when_ready([chunk]).await);
        }
        for synced in syncs {
            synced.await.map_err(io::Error::other)?;
        }

        let manifest = Manifest { meta: meta.clone(), chunks: start..self.log.indexes().end };
        let mut batch = WriteBatch::new();
        batch.set_value(&self.log, serde_json::to_vec(&manifest)?).truncate_front(&self.log, start);
        let synced = batch.commit_when_ready().await;
        synced.await.map_err(io::Error::other)
    }

    fn manifest(&self) -> io::Result<Option<Manifest>> {
        let value = self.log.value();
        if value.is_empty() { Ok(None) } else { Ok(Some(serde_json::from_slice(&value)?)) }
    }
}
