//! Reading entries while ledgers are deleted and compacted concurrently.

use bytes::Bytes;
use folio_sync::unwind::drop_all;

use super::Shared;
use super::files::read_error;
use super::scan::{ReadBatch, RunScan};
use crate::position::Position;
use crate::storage::error::{Damage, StoreError};
use crate::storage::layer::{Directory, StoreFile};
use crate::storage::log::ReadLimits;

impl<D: Directory> Shared<D> {
    /// Reads entries on the calling thread.
    pub(super) fn read(&self, ledger: i64, first: i64, limits: ReadLimits) -> Result<Vec<Bytes>, StoreError> {
        if limits.entries == 0 {
            return Err(StoreError::Invalid("`ReadLimits::entries` must be greater than 0"));
        }
        let mut into = ReadBatch::new(ledger, first, limits);
        let (mut next, created) = self.read_unwritten_or_locate(&mut into, None)?;
        while let Some(scan) = next {
            let read = self.read_run(&scan, &mut into);
            // The segment may have been reused or removed since the index was consulted.
            let state = self.state.lock();
            let exists = state.table.row(ledger).is_ok_and(|row| row.created_at == created);
            let located = state.index.run_at_or_after(ledger, into.next_entry);
            let was_moved = located.is_some_and(|located| located.generation != scan.generation);
            drop(state);
            if !exists {
                drop_all(into.entries);
                return Err(StoreError::NoSuchLedger(ledger));
            }
            let located = match read {
                Err(error) if !was_moved => Err(error),
                _ if into.is_full() => break,
                _ => self.read_unwritten_or_locate(&mut into, Some(created)),
            };
            match located {
                Ok((scan, _)) => next = scan,
                Err(error) if into.entries.is_empty() => return Err(error),
                // The entries before the error are valid.
                Err(_) => break,
            }
        }
        Ok(into.entries)
    }

    fn read_run(&self, scan: &RunScan, into: &mut ReadBatch) -> Result<(), StoreError> {
        let file =
            self.files.get_or_open(&scan.segment).map_err(|error| read_error(&scan.segment.name, &error))?;
        let mut window = self.read_ahead.take((scan.generation, into.position()));
        scan.read(|offset, buffer| file.read_at(offset, buffer), &mut window, into)?;
        if into.next_entry < scan.end_entry {
            self.read_ahead.put((scan.generation, into.position()), window);
        }
        Ok(())
    }

    /// Returns the scan that starts at the batch's next entry, and the ledger's `created_at`.
    ///
    /// Entries that are still in memory are added to `batch` and need no scan. Fails if `created_at` differs
    /// from `expected`, which means that the ledger was deleted and its ID reused.
    fn read_unwritten_or_locate(
        &self,
        into: &mut ReadBatch,
        expected: Option<(u64, u64)>,
    ) -> Result<(Option<RunScan>, (u64, u64)), StoreError> {
        let position @ Position { ledger, entry } = into.position();
        let state = self.state.lock();
        let row = state.table.row(ledger)?;
        if expected.is_some_and(|created| created != row.created_at) {
            return Err(StoreError::NoSuchLedger(ledger));
        }
        if entry < 0 || entry >= row.next_entry {
            return Err(StoreError::NoSuchEntry(position));
        }
        if let Some((first, kept)) = state.unwritten.get(&ledger)
            && let Ok(skip) = usize::try_from(entry - first)
        {
            into.extend(kept.get(skip..).unwrap_or_default());
            return Ok((None, row.created_at));
        }
        let missing = |file: String, offset: u32| {
            let what = "missing entry";
            let (position, offset) = (Some(position), offset.into());
            Err(StoreError::Damaged(Damage { position, key: None, file, offset, what }))
        };
        match state.index.run_at_or_after(ledger, entry) {
            Some(located) if located.run.first_entry <= entry => {
                Ok((Some(RunScan::new(located, into)), row.created_at))
            }
            Some(after) => missing(after.segment.name.clone(), after.run.start_offset()),
            None => missing(String::new(), 0),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::disallowed_types, reason = "a failed unwrap fails the test")]

    use std::sync::mpsc;

    use folio_sync::Arc;

    use super::*;
    use crate::storage::conformance::ask;
    use crate::storage::layer::SimDirectory;
    use crate::storage::{Append, Done, Durability, FileOptions, FileStorage, LogStorage};

    /// A ledger can be deleted and its ID reused between two scans of one read.
    #[test]
    fn a_read_goes_on_in_no_later_ledger_of_the_same_number() {
        let options = FileOptions { durability: Durability::Memory, ..FileOptions::default() };
        let (store, mut stepper, _) = FileStorage::open_stepped(SimDirectory::new(), options).unwrap();
        let store = Arc::new(store);
        let made = ask(|done| store.create("g", 1, 1, done));
        stepper.step();
        made.wait().unwrap();
        let created = store.shared.state.lock().table.row(1).unwrap().created_at;
        let again = [ask(|done| store.delete(1, 1, done)), ask(|done| store.create("g", 1, 1, done))];
        stepper.step();
        for answer in again {
            answer.wait().unwrap();
        }
        let (tell, told) = mpsc::channel();
        let theirs = Arc::clone(&store);
        // The new ledger's entries are still unwritten when this callback runs.
        let done = Done::new(move |appended: Result<_, _>| {
            appended.unwrap();
            let limits = ReadLimits { entries: 9, bytes: 9 };
            let mut into = ReadBatch::new(1, 1, limits);
            let refused = theirs.shared.read_unwritten_or_locate(&mut into, Some(created)).is_err();
            tell.send((refused, into.entries)).unwrap();
        });
        store.append(Append { ledger: 1, epoch: 1, first: 0, entries: vec!["a".into(), "b".into()] }, done);
        stepper.step();
        assert_eq!(told.recv().unwrap(), (true, Vec::new()));
    }
}
