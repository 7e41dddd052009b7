//! Helpers that open a `FileStorage` and call it synchronously.

mod shared;

use folio_log::storage::conformance::ask;
use folio_log::storage::layer::{Directory, SimDirectory};
use folio_log::storage::{Damage, FileStorage, LedgerReport, LogStorage, OpenError, Stepper};
use folio_log::unstable::CheckedLog;

pub(crate) use self::shared::{ALL, batch, files, open, payload, read, read_only, small, try_open};

pub(crate) fn append<D: Directory>(store: &FileStorage<D>, ledger: i64, first: i64, count: i64) {
    ask(|done| store.append(batch(ledger, 1, first, count), done)).wait().unwrap();
}

pub(crate) fn create<D: Directory>(store: &FileStorage<D>, ledger: i64) {
    ask(|done| store.create("g", ledger, 1, done)).wait().unwrap();
}

pub(crate) fn delete<D: Directory>(store: &FileStorage<D>, ledger: i64) {
    ask(|done| store.delete(ledger, 1, done)).wait().unwrap();
}

pub(crate) fn last<D: Directory>(store: &FileStorage<D>, ledger: i64) -> i64 {
    ask(|done| store.last_confirmed(ledger, done)).wait().unwrap()
}

#[track_caller]
pub(crate) fn assert_entries<D: Directory>(store: &FileStorage<D>, ledger: i64, count: i64) {
    assert_eq!(last(store, ledger), count - 1);
    let expected: Vec<_> = (0..count).map(|entry| payload(ledger, entry)).collect();
    if count > 0 {
        assert_eq!(read(store, ledger, 0).unwrap(), expected);
    }
}

pub(crate) fn stepped(directory: &SimDirectory) -> (FileStorage<SimDirectory>, Stepper<SimDirectory>) {
    let (store, stepper, _) = FileStorage::open_stepped(directory.clone(), small()).unwrap();
    (store, stepper)
}

/// Returns the number of segment files.
pub(crate) fn segments(directory: &impl Directory) -> usize {
    files(directory, "segment-").len()
}

/// What a check of every record has found.
#[derive(Debug)]
pub(crate) struct Inspection {
    pub(crate) ledgers: Vec<LedgerReport>,
    damages: Vec<Damage>,
}

impl Inspection {
    pub(crate) fn is_sound(&self) -> bool {
        self.damages.is_empty()
    }
}

/// Checks every record of a closed store.
pub(crate) fn inspect_log(directory: impl Directory) -> Result<Inspection, OpenError> {
    let (log, findings) = CheckedLog::open(directory)?;

    let mut ledgers = Vec::new();
    log.visit_ledgers(&mut |ledger| {
        ledgers.push(ledger);
        Ok(())
    })?;
    Ok(Inspection { ledgers, damages: findings.damages })
}
