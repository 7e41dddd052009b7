//! Hooks for Folio's other crates. They are unstable: any release may change or remove them.
#![doc(hidden)]

pub use crate::encoding::{put_string, put_varint, read_bool, read_string, read_varint, read_varint_i64};
pub use crate::failures::{Effect, Epoch, Failures, Receipt, Resume};
pub use crate::future::Promise;
#[cfg(not(any(loom, shuttle)))]
pub use crate::storage::backup::{Lease, LeaseEnd, MARKER_FILE};
#[cfg(not(any(loom, shuttle)))]
pub use crate::storage::file::{
    CheckedLog, LogFindings, LogPinner, MemoryLimits, PinnedFile, PinnedLog, SalvageReader, peek_store_id,
    prepare_direct_writes,
};
#[cfg(all(feature = "unstable-ledger", not(any(loom, shuttle))))]
pub use crate::storage::file::{allocate_reserves, has_records, is_log_file, verify_log, verify_records};
#[cfg(all(feature = "test-util", not(any(loom, shuttle))))]
pub use crate::storage::file::{check_record_round_trip, mutate_record};
#[cfg(any(not(any(loom, shuttle)), all(test, loom)))]
pub use crate::storage::inbox::{Inbox, InboxLimits};
#[cfg(not(any(loom, shuttle)))]
pub use crate::storage::layer::opening::{
    LOCK_FILE, create_directory, is_ignored_file, reject_non_regular_file, resolve, retry_while_locked,
};
#[cfg(not(any(loom, shuttle)))]
pub use crate::storage::layer::{
    location::{Access, Held},
    real::{hold_directory, open_file},
    removal::{RemovalTimer, check_not_removed},
    util::{capacity_error, random_id},
};
pub use crate::storage::log::DEFAULT_MAX_ENTRY_BYTES;
pub use crate::storage::table::{
    CloseCheck, ENTRY_OVERHEAD, LedgerGroup, LedgerRow, LedgerTable, MAX_GROUP_BYTES,
};
#[cfg(not(any(loom, shuttle)))]
pub use crate::wal::{DeferredValue, known_names};

/// The file operations that differ between operating systems.
#[cfg(not(any(loom, shuttle)))]
pub mod platform {
    pub use crate::storage::layer::platform::{
        available_bytes, exchange, read_exact_at, reserve, sync_all, sync_data, write_all_at,
    };
}
