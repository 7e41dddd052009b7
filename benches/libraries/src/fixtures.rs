//! Directories, stores and data that several groups use.

mod folder;
mod random;

use std::fmt::Debug;

use folio_ledger::storage::layer::RealDirectory;
use folio_ledger::storage::{Durability, FileOptions, FileStorage};
use folio_ledger::{Answer, wait};

pub use self::folder::Folder;
pub use self::random::Random;
use crate::runner::Effort;

/// Opens and returns a synced store in `folder`. Smoke runs use smaller segments.
///
/// # Panics
///
/// Panics if the store cannot be created.
pub fn open_store(folder: &Folder, effort: Effort) -> FileStorage {
    let options = FileOptions::default();
    let segment_bytes = effort.pick(options.segment_bytes, 8 << 20);
    let options = FileOptions { durability: Durability::Synced, segment_bytes, ..options };
    let (store, _report) =
        FileStorage::open(RealDirectory::new(folder.path()), options).expect("failed to create the store");
    store
}

/// Starts `call`, blocks until it completes and returns its result.
///
/// # Panics
///
/// Panics if the call fails.
pub fn answer<R, E: Debug>(answer: Answer<R, E>) -> R {
    wait(answer).expect("the operation should succeed")
}
