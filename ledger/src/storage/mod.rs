//! Storage traits for ledgers and their metadata, with in-memory and file backends.
//!
//! A [`LogStorage`] stores the entries of many ledgers. A [`MetadataStore`] is a key-value store with
//! compare-and-set. Each request takes a [`Done`] callback, which the store may complete on any thread.
//!
//! To test a custom backend, run the suites in the `conformance` module, which requires the `test-util`
//! feature.

#[cfg(not(any(loom, shuttle)))]
#[doc(hidden)]
pub mod backup;
#[cfg(all(feature = "test-util", not(any(loom, shuttle))))]
pub mod conformance;
#[cfg(all(feature = "test-util", not(any(loom, shuttle))))]
mod faulty;
#[cfg(all(feature = "test-util", not(any(loom, shuttle))))]
#[doc(hidden)]
pub mod fuzzing;
#[cfg(not(any(loom, shuttle)))]
mod inspect;
mod memory;
mod metadata;
#[cfg(not(any(loom, shuttle)))]
mod redb;
#[cfg(all(feature = "test-util", not(any(loom, shuttle))))]
pub(crate) mod scripted;

#[doc(inline)]
pub use folio_log::storage::{
    Append, Appended, Capabilities, Damage, Done, Durability, FenceScope, LedgerInfo, LogStorage, LogSummary,
    ReadLimits, StoreError,
};
#[cfg(not(any(loom, shuttle)))]
#[doc(inline)]
pub use folio_log::storage::{
    Cut, FileOptions, FileStorage, LedgerReport, METADATA_FILE, OpenError, OpenReport, layer,
};
#[cfg(all(feature = "test-util", not(any(loom, shuttle))))]
#[doc(inline)]
pub use folio_log::storage::{Seed, Stepper};

#[cfg(not(any(loom, shuttle)))]
pub(crate) use self::redb::{
    BackupMarks, HISTORY_KEY, MetadataReader, RESTORED_KEY, salvage as salvage_metadata, value_damage,
};
#[cfg(not(any(loom, shuttle)))]
pub use self::redb::{MetadataReport, RedbMetadata, RedbOptions};
#[cfg(all(feature = "test-util", not(any(loom, shuttle))))]
pub use faulty::{Faults, FaultyStorage};
#[cfg(not(any(loom, shuttle)))]
pub(crate) use inspect::Contents;
#[cfg(not(any(loom, shuttle)))]
pub use inspect::{CursorReport, Inspection, ManagedReport, inspect_log};
pub use memory::{MemoryMetadata, MemoryStorage};
pub use metadata::{
    Change, Expected, MAX_KEY_BYTES, MAX_VALUE_BYTES, MetadataLimits, MetadataStore, Versioned,
};
