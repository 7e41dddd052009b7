//! What a managed ledger counts.

use folio_sync::atomic::{AtomicU64, Ordering};

use super::state::LedgerState;

macro_rules! counts {
    ($($(#[$doc:meta])* $name:ident: Count),* $(,)?) => {
        /// Counted by the owner, and by readers; read by anybody.
        #[derive(Debug, Default)]
        pub(crate) struct Counts {
            $(pub(crate) $name: Count,)*
        }

        /// What a managed ledger has done since it was opened, and what it has. Read without a lock: the numbers need not be of one moment.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[non_exhaustive]
        pub struct LedgerStatistics {
            /// Its state.
            pub state: LedgerState,
            $($(#[$doc])* pub $name: u64,)*
        }

        impl Counts {
            pub(crate) fn read(&self, state: LedgerState) -> LedgerStatistics {
                LedgerStatistics { state, $($name: self.$name.get(),)* }
            }
        }
    };
}

counts! {
    /// Entries that were appended.
    appended_entries: Count,
    /// Bytes of payload that were appended.
    appended_bytes: Count,
    /// Appends that failed.
    failed_appends: Count,
    /// Batches that the store failed.
    failed_batches: Count,
    /// Ledgers that were made, the first one too.
    created_ledgers: Count,
    /// Times that no ledger could be made.
    failed_creations: Count,
    /// Ledgers that were trimmed.
    trimmed_ledgers: Count,
    /// Times that nothing was trimmed, since the change of the list failed.
    failed_trims: Count,
    /// Ledgers that were deleted in the store.
    deleted_ledgers: Count,
    /// Deletions that the store failed; they are tried again.
    failed_deletions: Count,
    /// Ledgers that there are.
    ledgers: Count,
    /// Entries that there are.
    entries: Count,
    /// The total payload size of the stored entries.
    bytes: Count,
    /// Entries that [`repair`](crate::repair()) rescued and that are neither consumed nor released yet.
    rescued_entries: Count,
    /// Ledgers with entries that an earlier release left unlisted. They are kept, but cannot be read.
    unlisted_ledgers: Count,
    /// Times that what a durable cursor has deleted was written.
    cursor_writes: Count,
    /// Times that it was not; it is tried again.
    failed_cursor_writes: Count,
    /// Deleted entries that are not kept, since there is no room for all that its durable cursors have deleted: after a restart they come again.
    left_out_entries: Count,
    /// Entries that were read.
    read_entries: Count,
    /// Reads that failed.
    failed_reads: Count,
}

impl Counts {
    /// Entries were appended.
    pub(crate) fn appended(&self, entries: u64, bytes: u64) {
        self.appended_entries.add(entries);
        self.appended_bytes.add(bytes);
        self.entries.add(entries);
        self.bytes.add(bytes);
    }
}

/// A number that anybody may read.
#[derive(Debug, Default)]
pub(crate) struct Count(AtomicU64);

// Relaxed, all of them: statistics.
impl Count {
    pub(crate) fn add(&self, count: u64) {
        self.0.fetch_add(count, Ordering::Relaxed);
    }

    pub(crate) fn set(&self, count: u64) {
        self.0.store(count, Ordering::Relaxed);
    }

    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}
