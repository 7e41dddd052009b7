//! Adapts a [`LogStorage`] to the entry cache's read interface.

use bytes::Bytes;
use folio_cache::pending::{ReadDone, ReadStorage, StorageFailure, Stored};
use folio_sync::Arc;

use crate::storage::{Done, LogStorage, ReadLimits, StoreError};

/// The maximum payload bytes of one storage read, unless its first entry alone is larger.
///
/// The caller cannot enforce this limit, because it knows only the average entry size.
const MAX_READ_BYTES: usize = 5 << 20;

/// Serves cache misses from the log store.
pub(crate) struct StorageReader(pub(crate) Arc<dyn LogStorage>);

impl ReadStorage<Bytes> for StorageReader {
    fn read(&self, ledger: i64, first: i64, count: u32, done: ReadDone<Bytes>) {
        let on_read = Done::new(move |result: Result<Vec<Bytes>, StoreError>| {
            done.answer(result.map(Stored::new).map_err(StorageFailure::failed));
        });
        // Entries beyond the byte limit are fetched by the next read.
        let limits =
            ReadLimits { entries: usize::try_from(count).unwrap_or(usize::MAX), bytes: MAX_READ_BYTES };
        self.0.read(ledger, first, limits, on_read);
    }
}
