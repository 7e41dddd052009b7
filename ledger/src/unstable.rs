//! Hooks for Folio's other crates and tests. They are unstable: any release may change or remove them.
#![doc(hidden)]

#[cfg(not(any(loom, shuttle)))]
pub use folio_log::unstable::platform::sync_all;

pub use crate::backoff::Backoff;
#[cfg(not(any(loom, shuttle)))]
pub use crate::inspect::CheckedStore;
pub use crate::managed::callbacks::{CursorCallbacks, FactoryCallbacks, LedgerCallbacks};
pub use crate::managed::{
    DefaultRetention, POLICIES_PROPERTY, claim_for_server, default_retention, is_guest_of_server,
    mark_as_servers, set_default_retention,
};
pub use crate::payload::compact_payload;
#[cfg(not(any(loom, shuttle)))]
pub use crate::repair::{COPIED_KEY, IDENTITY_KEY, RestoreError, StoredBackup};
#[cfg(all(feature = "test-util", not(any(loom, shuttle))))]
pub use crate::storage::scripted::{Fault, FaultyStores, Op};
