//! Conformance test suites for storage backends.
//!
//! ```
//! use folio_ledger::storage::{MemoryMetadata, MemoryStorage, conformance};
//!
//! conformance::log_store(&MemoryStorage::new);
//! conformance::metadata_store(&MemoryMetadata::new);
//! ```

mod metadata;

#[doc(inline)]
pub use folio_log::storage::conformance::{Answer, ask, log_store};
pub use metadata::metadata_store;
