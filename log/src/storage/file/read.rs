//! Reading entries while ledgers are deleted, compacted and archived concurrently.

use bytes::Bytes;
use folio_sync::Arc;
use folio_sync::unwind::drop_all;

use super::Shared;
use super::archive::ArchiveReader;
use super::files::read_error;
use super::scan::{ReadBatch, RunScan};
use crate::position::Position;
use crate::storage::error::{Damage, StoreError};
use crate::storage::layer::{Directory, StoreFile};
use crate::storage::log::ReadLimits;
use crate::storage::table::LedgerRow;

/// The scan for a batch's next entry, if it needs one, and the ledger's `created_at`.
type Located = (Option<RunScan>, (u64, u64));

impl<D: Directory> Shared<D> {
    /// Reads entries on the calling thread.
    pub(super) fn read(&self, ledger: i64, first: i64, limits: ReadLimits) -> Result<Vec<Bytes>, StoreError> {
        if limits.entries == 0 {
            return Err(StoreError::Invalid("`ReadLimits::entries` must be greater than 0"));
        }
        let mut batch = ReadBatch::new(ledger, first, limits);
        let (mut next, created_at) = self.read_unwritten_or_locate(&mut batch, None)?;
        while let Some(scan) = next {
            let read = self.read_run(&scan, &mut batch);
            if self.was_deleted(ledger, created_at) {
                drop_all(batch.entries);
                return Err(StoreError::NoSuchLedger(ledger));
            }
            if batch.is_full() {
                break;
            }

            // The segment may have been reused or removed since the index was consulted.
            let lookup = self.read_unwritten_or_locate(&mut batch, Some(created_at));
            let was_moved = !matches!(&lookup, Ok((Some(next), _)) if next.generation == scan.generation);
            let lookup = match read {
                Err(error) if !was_moved => Err(error),
                _ => lookup,
            };
            match lookup {
                Ok((scan, _)) => next = scan,
                Err(error) if batch.entries.is_empty() => return Err(error),
                // The entries before the error are valid.
                Err(_) => break,
            }
        }
        Ok(batch.entries)
    }

    /// Returns `true` if the resident table shows that a ledger has been deleted.
    fn was_deleted(&self, ledger: i64, created_at: (u64, u64)) -> bool {
        let state = self.state.lock();
        match state.table.ledgers.get(&ledger) {
            Some(row) => row.created_at != created_at,
            None => state.table.is_deleted(ledger) || created_at >= state.archive.log_end,
        }
    }

    fn read_run(&self, scan: &RunScan, batch: &mut ReadBatch) -> Result<(), StoreError> {
        let file =
            self.files.get_or_open(&scan.segment).map_err(|error| read_error(&scan.segment.name, &error))?;
        let mut window = self.read_ahead.take((scan.generation, batch.position()));
        let is_sequential = window.is_resumed();
        scan.read(|offset, buffer| file.read_at(offset, buffer), &mut window, batch)?;
        if batch.next_entry < scan.end_entry {
            if is_sequential && let Some(range) = scan.range_ahead(&mut window) {
                file.read_ahead(range);
            }
            self.read_ahead.put((scan.generation, batch.position()), window);
        }
        Ok(())
    }

    /// Returns the scan that starts at the batch's next entry, and the ledger's `created_at`.
    ///
    /// Entries that are still in memory are added to `batch` and need no scan. Fails if `created_at` differs
    /// from `expected`, which means that the ledger was deleted and its ID reused.
    fn read_unwritten_or_locate(
        &self,
        batch: &mut ReadBatch,
        expected: Option<(u64, u64)>,
    ) -> Result<Located, StoreError> {
        let position @ Position { ledger, entry } = batch.position();
        loop {
            let state = self.state.lock();
            let mut missing = Damage::new("", "missing entry").with_position(position);
            let mut resident = None;
            if state.table.overrides(ledger) {
                let row = state.table.row(ledger)?;
                check_row(row, batch, expected)?;
                if let Some((first, unwritten)) = state.unwritten.get(&ledger)
                    && let Ok(skip) = usize::try_from(entry - first)
                {
                    batch.extend(unwritten.get(skip..).unwrap_or_default());
                    return Ok((None, row.created_at));
                }

                if let Some(location) = state.index.run_at_or_after(ledger, entry) {
                    if location.run.first_entry <= entry {
                        return Ok((Some(RunScan::new(location, batch)), row.created_at));
                    }
                    missing.file.clone_from(&location.segment.name);
                    missing.offset = location.run.start_offset().into();
                }
                resident = Some(row.created_at);
            }

            let archive = Arc::clone(&state.archive);
            drop(state);
            match locate_in_archive(archive.reader(&self.files), batch, resident, expected) {
                Ok(Some(located)) => return Ok(located),
                Ok(None) => return Err(StoreError::Damaged(missing)),
                // The files of a replaced version may be gone.
                Err(_) if !Arc::ptr_eq(&archive, &self.state.lock().archive) => {}
                Err(error) => return Err(error),
            }
        }
    }
}

/// Checks that a row is the `expected` ledger and has the batch's next entry, and ends the batch at its last.
fn check_row(row: &LedgerRow, batch: &mut ReadBatch, expected: Option<(u64, u64)>) -> Result<(), StoreError> {
    let position = batch.position();
    if expected.is_some_and(|created_at| created_at != row.created_at) {
        return Err(StoreError::NoSuchLedger(position.ledger));
    }
    if !(0..row.next_entry).contains(&position.entry) {
        return Err(StoreError::NoSuchEntry(position));
    }
    batch.stop_at(row.next_entry);
    Ok(())
}

/// Returns `None` if the archive lacks the batch's next entry. `resident` is the `created_at` of a resident row.
fn locate_in_archive(
    archive: ArchiveReader<'_>,
    batch: &mut ReadBatch,
    resident: Option<(u64, u64)>,
    expected: Option<(u64, u64)>,
) -> Result<Option<Located>, StoreError> {
    let Position { ledger, entry } = batch.position();
    let archived = if let Some(created_at) = resident {
        let Some(archived) = archive.ledger_created_at(ledger, created_at)? else { return Ok(None) };
        archived
    } else {
        let archived = archive.ledger(ledger)?.ok_or(StoreError::NoSuchLedger(ledger))?;
        check_row(&archived.row, batch, expected)?;
        archived
    };

    let location = archive.locate(ledger, entry)?;
    Ok(location.map(|location| (Some(RunScan::new(&location, batch)), archived.row.created_at)))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::disallowed_types, reason = "a failed unwrap fails the test")]

    use std::sync::mpsc;

    use super::*;
    use crate::storage::file::CheckedLog;
    use crate::storage::file::record::RecordKind;
    use crate::storage::layer::SimDirectory;
    use crate::storage::{Append, Done, Durability, FileOptions, FileStorage, LogStorage, ask};
    use crate::wait;

    /// The format allows this for truncating a ledger's suffix.
    #[test]
    fn close_before_the_last_stored_entry_discards_the_later_ones() {
        let directory = SimDirectory::new();
        let options = FileOptions { segment_bytes: 32 << 10, ..FileOptions::default() };
        let (store, mut stepper, _) = FileStorage::open_stepped(directory.clone(), options.clone()).unwrap();
        store.create("g", 1, 1, Done::new(drop));
        store.append(
            Append { ledger: 1, epoch: 1, first: 0, entries: vec!["a".into(), "b".into()] },
            Done::new(drop),
        );
        stepper.step();

        let writer = stepper.0.as_mut().unwrap();
        writer.stage_control_record(RecordKind::Close, 1, 0, 1, &[]).unwrap();
        writer.commit().unwrap();

        // The second round reads from the archive.
        for _ in 0..2 {
            directory.kill();
            let (_, findings) = CheckedLog::open(directory.clone()).unwrap();
            assert_eq!(findings.damages, []);

            let (store, mut stepper, _) =
                FileStorage::open_stepped(directory.clone(), options.clone()).unwrap();
            assert_eq!(store.shared.read(1, 0, ReadLimits { entries: 9, bytes: 9 }).unwrap(), ["a"]);
            stepper.archive_all().unwrap();
        }
    }

    /// A ledger can be deleted and its ID reused between two scans of one read.
    #[test]
    fn read_does_not_continue_in_a_recreated_ledger() {
        let options = FileOptions { durability: Durability::Memory, ..FileOptions::default() };
        let (store, mut stepper, _) = FileStorage::open_stepped(SimDirectory::new(), options).unwrap();
        let store = Arc::new(store);
        let creation = ask(|done| store.create("g", 1, 1, done));
        stepper.step();
        wait(creation).unwrap();
        let created_at = store.shared.state.lock().table.row(1).unwrap().created_at;
        let recreation = [ask(|done| store.delete(1, 1, done)), ask(|done| store.create("g", 1, 1, done))];
        stepper.step();
        for pending in recreation {
            wait(pending).unwrap();
        }
        let (sender, receiver) = mpsc::channel();
        let callback_store = Arc::clone(&store);
        // The new ledger's entries are still unwritten when this callback runs.
        let done = Done::new(move |appended: Result<_, _>| {
            appended.unwrap();
            let limits = ReadLimits { entries: 9, bytes: 9 };
            let mut batch = ReadBatch::new(1, 1, limits);
            let is_rejected =
                callback_store.shared.read_unwritten_or_locate(&mut batch, Some(created_at)).is_err();
            sender.send((is_rejected, batch.entries)).unwrap();
        });
        store.append(Append { ledger: 1, epoch: 1, first: 0, entries: vec!["a".into(), "b".into()] }, done);
        stepper.step();
        assert_eq!(receiver.recv().unwrap(), (true, Vec::new()));
    }
}
