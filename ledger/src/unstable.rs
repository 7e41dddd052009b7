//! Hooks for Folio's server and tests. They are unstable: any release may change or remove them.
#![doc(hidden)]

pub use folio_log::unstable::platform::sync_all;

pub use crate::inspect::CheckedStore;
pub use crate::repair::{RestoreError, StoredBackup};
#[cfg(feature = "test-util")]
pub use crate::storage::scripted::{Fault, FaultyStores, Op};
