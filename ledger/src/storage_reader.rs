//! Reads for the cache.

use bytes::Bytes;
use folio_cache::pending::{ReadDone, ReadStorage, StorageFailure, Stored};
use folio_sync::Arc;

use crate::storage::{Done, LogStorage, ReadLimits, StoreError};

/// How many bytes of payload one read of a store brings at most, unless its first entry alone has more. The caller knows only the average entry size.
const MAX_READ_BYTES: usize = 5 << 20;

/// Reads what the cache does not have.
pub(crate) struct StorageReader(pub(crate) Arc<dyn LogStorage>);

impl ReadStorage<Bytes> for StorageReader {
    fn read(&self, ledger: i64, first: i64, count: u32, done: ReadDone<Bytes>) {
        let answered = Done::new(move |answer: Result<Vec<Bytes>, StoreError>| {
            done.answer(answer.map(Stored::new).map_err(StorageFailure::failed));
        });
        // What is left out is asked for by the next read.
        let limits =
            ReadLimits { entries: usize::try_from(count).unwrap_or(usize::MAX), bytes: MAX_READ_BYTES };
        self.0.read(ledger, first, limits, answered);
    }
}
