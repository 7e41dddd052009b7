//! The paths at which this crate re-exports `folio-log`, which `ci/semver` cannot follow.
//!
//! This module fails to compile if a path is missing. `ci/semver` checks the items themselves in `folio-log`.
#![allow(unused_imports, reason = "the imports are the check")]

use folio_ledger::storage::conformance::{Answer as StorageAnswer, ask as ask_storage, log_store};
use folio_ledger::storage::layer::{
    Crash, Directory, Hold, Mode, Op, RealDirectory, RealFile, RealLock, SimDirectory, StoreFile,
};
use folio_ledger::storage::{
    Append, Appended, Capabilities, Cut, Damage, Done as StorageDone, Durability, FenceScope, FileOptions,
    FileStorage, LedgerInfo, LedgerReport, LogStorage, LogSummary, METADATA_FILE, OpenError, OpenReport,
    ReadLimits, Seed, Stepper, StoreError,
};
use folio_ledger::{
    Answer, AppendError, Done, ParsePositionError, Position, Promise, Unanswered, ask, detach, wait,
};

#[test]
fn default_promise_is_an_append_that_its_drop_rejects() {
    let (promise, answer): (Promise, Answer<Position, AppendError>) = Promise::new();
    drop(promise);
    assert!(matches!(wait(answer), Err(AppendError::Rejected(_))));
}
