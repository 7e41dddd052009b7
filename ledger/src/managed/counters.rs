//! Managed ledger statistics.

use folio_sync::Counter;

use super::state::LedgerState;

macro_rules! counters {
    ($($(#[$doc:meta])* $name:ident: Counter),* $(,)?) => {
        /// The live counters, which the writer and readers update and any thread may read.
        #[derive(Debug, Default)]
        pub(crate) struct Counters {
            $(pub(crate) $name: Counter,)*
        }

        /// A managed ledger's current size, and its activity since it was opened.
        ///
        /// The values are read without a lock, so they are not an atomic snapshot.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[cfg_attr(feature = "serde", derive(serde::Serialize))]
        #[non_exhaustive]
        pub struct LedgerStatistics {
            /// The state of the managed ledger.
            pub state: LedgerState,
            $($(#[$doc])* pub $name: u64,)*
        }

        impl Counters {
            pub(crate) fn read(&self, state: LedgerState) -> LedgerStatistics {
                LedgerStatistics { state, $($name: self.$name.get(),)* }
            }
        }
    };
}

counters! {
    /// The number of entries appended.
    appended_entries: Counter,
    /// The number of payload bytes appended.
    appended_bytes: Counter,
    /// The number of appends that failed after reaching the write queue.
    failed_appends: Counter,
    /// The number of batch writes that failed or timed out, and were queued again for the next ledger.
    failed_batches: Counter,
    /// The number of ledgers created, including the one created on open.
    created_ledgers: Counter,
    /// The number of failed attempts to create a ledger.
    failed_creations: Counter,
    /// The number of ledgers trimmed.
    trimmed_ledgers: Counter,
    /// The number of trims that failed because the ledger list could not be updated.
    failed_trims: Counter,
    /// The number of ledgers deleted from the log store.
    deleted_ledgers: Counter,
    /// The number of failed attempts to delete a ledger. Failed deletions are retried.
    failed_deletions: Counter,
    /// The current number of ledgers.
    ledgers: Counter,
    /// The current number of stored entries.
    entries: Counter,
    /// The total payload size of the stored entries.
    bytes: Counter,
    /// Entries that [`repair`](crate::repair()) rescued and that are neither consumed nor released yet.
    rescued_entries: Counter,
    /// Ledgers with entries that an earlier release left unlisted. They are kept, but cannot be read.
    unlisted_ledgers: Counter,
    /// The number of times that a durable cursor was persisted.
    cursor_writes: Counter,
    /// The number of failed attempts to persist a durable cursor. Failed writes are retried.
    failed_cursor_writes: Counter,
    /// The number of acknowledgements that are not persisted because a durable cursor exceeds
    /// [`max_cursor_bytes`](crate::LedgerOptions::max_cursor_bytes). Their entries are redelivered after a
    /// restart.
    left_out_entries: Counter,
    /// The number of entries read.
    read_entries: Counter,
    /// The number of reads that failed.
    failed_reads: Counter,
}

impl Counters {
    /// Counts `entries` appended entries with a total payload size of `bytes`.
    pub(crate) fn record_append(&self, entries: u64, bytes: u64) {
        self.appended_entries.add(entries);
        self.appended_bytes.add(bytes);
        self.entries.add(entries);
        self.bytes.add(bytes);
    }
}
