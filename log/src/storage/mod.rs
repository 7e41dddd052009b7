//! The file layer, the storage errors, and the file store of managed ledgers.
//!
//! A [`LogStorage`] stores the entries of many ledgers. Each request takes a [`Done`] callback, which the store may
//! complete on any thread. [`ask`] turns such a request into a future.

#[cfg(not(any(loom, shuttle)))]
#[doc(hidden)]
pub(crate) mod backup;
#[cfg(all(feature = "test-util", not(any(loom, shuttle))))]
pub mod conformance;
mod done;
mod error;
#[cfg(not(any(loom, shuttle)))]
pub(crate) mod file;
#[cfg(any(not(any(loom, shuttle)), all(test, loom)))]
#[doc(hidden)]
pub(crate) mod inbox;
#[cfg(any(not(any(loom, shuttle)), all(test, loom)))]
mod inline;
#[cfg(not(any(loom, shuttle)))]
pub(crate) mod io_pool;
#[cfg(not(any(loom, shuttle)))]
pub mod layer;
pub(crate) mod log;
#[cfg(all(feature = "test-util", not(any(loom, shuttle))))]
mod seed;
#[doc(hidden)]
pub(crate) mod table;

pub use done::Done;
pub use error::{Damage, StoreError};
#[cfg(all(feature = "test-util", not(any(loom, shuttle))))]
pub use file::Stepper;
#[cfg(not(any(loom, shuttle)))]
pub use file::{Cut, FileOptions, FileStorage, LedgerReport, METADATA_FILE, OpenError, OpenReport};
pub use log::{
    Append, Appended, Capabilities, Durability, FenceScope, LedgerInfo, LogStorage, LogSummary, ReadLimits,
};
#[cfg(all(feature = "test-util", not(any(loom, shuttle))))]
pub use seed::Seed;
#[cfg(not(any(loom, shuttle)))]
pub(crate) use table::ENTRY_OVERHEAD;

pub use crate::future::ask;
pub use crate::position::{ParsePositionError, Position};

/// Callbacks with any error type, and futures that run like callbacks.
pub mod callback {
    pub use crate::done::{Done, Unanswered};
    pub use crate::task::detach;
}
