//! A storage adapter that fills the cache.

use folio_sync::Arc;
use folio_sync::unwind::{contained, drop_all};

use super::ask::{TRIES, ask};
use super::counts::add;
use super::fill::Fill;
use super::gaps::{gaps, merge};
use super::payload::Payload;
use crate::pending::{ReadDone, ReadStorage, StorageFailure, Stored, gather, whole};

/// The storage adapter used by pending reads. It caches the entries it reads before completing the read.
pub(super) struct Filling<V> {
    pub(super) fill: Arc<Fill<V>>,
    pub(super) storage: Arc<dyn ReadStorage<V>>,
    /// Whether to check the cache again and read only the entries that are still missing.
    pub(super) rechecks_cache: bool,
}

impl<V: Payload> ReadStorage<V> for Filling<V> {
    fn read(&self, ledger: i64, first: i64, count: u32, done: ReadDone<V>) {
        // Other reads may have completed since the first lookup. Avoid reading their entries again.
        let found = if self.rechecks_cache { self.fill.found(ledger, first, count) } else { Vec::new() };
        if found.is_empty() {
            return self.begin(ledger, first, count, move |answer| done.answer(answer));
        }

        let gaps = gaps(first, count, found.iter().map(|(entry, _)| *entry));
        let found: Vec<_> = found.into_iter().map(|(_, value)| value).collect();
        if gaps.is_empty() {
            return done.succeed(found);
        }

        let gaps_to_merge = gaps.clone();
        let parts = gather(gaps.len(), move |parts| match whole(parts) {
            Ok(parts) => done.succeed(merge(found, &gaps_to_merge, parts)),
            Err(failure) => {
                drop_all(found);
                done.fail(failure);
            }
        });

        for (gap, part) in gaps.into_iter().zip(parts) {
            self.begin(ledger, gap.first, gap.count, move |answer| part(answer.map(|stored| stored.values)));
        }
    }
}

impl<V: Payload> Filling<V> {
    /// Starts a storage read that caches its entries and then passes the result to `on_result`.
    fn begin(
        &self,
        ledger: i64,
        first: i64,
        count: u32,
        on_result: impl FnOnce(Result<Stored<V>, StorageFailure>) + Send + 'static,
    ) {
        let fill = Arc::clone(&self.fill);
        let generation = fill.generation();
        add(&fill.counts.storage_reads, 1);

        ask(&self.storage, (ledger, first), count, TRIES, move |answer| {
            // Cache the entries first, so that a read that the callback starts finds them.
            match &answer {
                Ok(stored) => contained(|| fill.insert_stored(generation, (ledger, first), count, stored)),
                Err(_) => add(&fill.counts.storage_failures, 1),
            }
            on_result(answer);
        });
    }
}
