//! What a managed ledger counts.

use folio_sync::Counter;

use super::state::LedgerState;

macro_rules! counts {
    ($($(#[$doc:meta])* $name:ident: Counter),* $(,)?) => {
        /// Counted by the owner, and by readers; read by anybody.
        #[derive(Debug, Default)]
        pub(crate) struct Counters {
            $(pub(crate) $name: Counter,)*
        }

        /// What a managed ledger has done since it was opened, and what it has. Read without a lock: the numbers need not be of one moment.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[non_exhaustive]
        pub struct LedgerStatistics {
            /// Its state.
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

counts! {
    /// Entries that were appended.
    appended_entries: Counter,
    /// Bytes of payload that were appended.
    appended_bytes: Counter,
    /// Appends that failed.
    failed_appends: Counter,
    /// Batches that the store failed.
    failed_batches: Counter,
    /// Ledgers that were made, the first one too.
    created_ledgers: Counter,
    /// Times that no ledger could be made.
    failed_creations: Counter,
    /// Ledgers that were trimmed.
    trimmed_ledgers: Counter,
    /// Times that nothing was trimmed, since the change of the list failed.
    failed_trims: Counter,
    /// Ledgers that were deleted in the store.
    deleted_ledgers: Counter,
    /// Deletions that the store failed; they are tried again.
    failed_deletions: Counter,
    /// Ledgers that there are.
    ledgers: Counter,
    /// Entries that there are.
    entries: Counter,
    /// The total payload size of the stored entries.
    bytes: Counter,
    /// Entries that [`repair`](crate::repair()) rescued and that are neither consumed nor released yet.
    rescued_entries: Counter,
    /// Ledgers with entries that an earlier release left unlisted. They are kept, but cannot be read.
    unlisted_ledgers: Counter,
    /// Times that what a durable cursor has deleted was written.
    cursor_writes: Counter,
    /// Times that it was not; it is tried again.
    failed_cursor_writes: Counter,
    /// Deleted entries that are not kept, since there is no room for all that its durable cursors have deleted: after a restart they come again.
    left_out_entries: Counter,
    /// Entries that were read.
    read_entries: Counter,
    /// Reads that failed.
    failed_reads: Counter,
}

impl Counters {
    /// Entries were appended.
    pub(crate) fn record_append(&self, entries: u64, bytes: u64) {
        self.appended_entries.add(entries);
        self.appended_bytes.add(bytes);
        self.entries.add(entries);
        self.bytes.add(bytes);
    }
}
