//! The live ledgers and records of a read-only store, whether they are resident or archived.

use std::io;

use crate::storage::error::{Damage, StoreError};
use crate::storage::file::VisibleState;
use crate::storage::file::archive::ArchiveReader;
use crate::storage::file::locations::RunLocation;
use crate::storage::file::record::Record;
use crate::storage::table::LedgerRow;

/// Treats what a damaged table hides as absent. The check of the tables reports the damage itself.
pub(super) fn unless_damaged<T: Default>(found: Result<T, StoreError>) -> io::Result<T> {
    match found {
        Err(StoreError::Damaged(_)) => Ok(T::default()),
        found => found.map_err(io::Error::other),
    }
}

/// Returns the damage that has failed a check, or any other error.
pub(super) fn damage_of(checked: Result<(), StoreError>) -> io::Result<Option<Damage>> {
    match checked {
        Err(StoreError::Damaged(damage)) => Ok(Some(damage)),
        checked => checked.map(|()| None).map_err(io::Error::other),
    }
}

pub(super) struct LiveData<'a> {
    pub(super) state: &'a VisibleState,
    pub(super) archive: ArchiveReader<'a>,
    /// The archived run that was found last, with its ledger. The next record is usually in it too.
    last_run: Option<(i64, RunLocation)>,
}

impl<'a> LiveData<'a> {
    pub(super) fn new(state: &'a VisibleState, archive: ArchiveReader<'a>) -> Self {
        Self { state, archive, last_run: None }
    }

    /// Visits each ledger with its runs, both in order. After an error, visits what it can.
    pub(super) fn visit_ledgers(
        &self,
        visit: &mut dyn FnMut(i64, &LedgerRow, &[&RunLocation]),
    ) -> Result<(), StoreError> {
        let VisibleState { table, index, .. } = self.state;
        let mut result = Ok(());
        let mut visit_row = |ledger, row: &LedgerRow, is_archived| {
            let mut archived = Vec::new();
            if is_archived {
                match self.archive.locations(ledger) {
                    Ok(locations) => archived = locations,
                    Err(error) => result = Err(error),
                }
            }

            let mut runs: Vec<_> = index.ledger_runs(ledger).chain(&archived).collect();
            runs.sort_by_key(|location| location.run.first_entry);
            visit(ledger, row, &runs);
        };

        let mut resident = table.ledgers.iter().peekable();
        let visited = self.archive.visit_ledgers(0, &mut |ledger, archived| {
            while let Some((&id, row)) = resident.next_if(|(id, _)| **id <= ledger) {
                visit_row(id, row, id == ledger && row.created_at == archived.created_at);
            }
            if !table.overrides(ledger) {
                visit_row(ledger, &archived, true);
            }
        });
        for (&ledger, row) in resident {
            visit_row(ledger, row, false);
        }
        result.and(visited)
    }

    /// Returns `false` if the record at `offset` was moved, or if its ledger was deleted, even if the ID was reused.
    pub(super) fn is_live(&mut self, record: &Record<'_>, offset: u32) -> io::Result<bool> {
        if self.state.index.segments.contains_key(&record.generation) {
            return Ok(self.state.index.run_containing(record, offset).is_some());
        }
        if record.entry_ids().is_none() {
            return Ok(false);
        }

        let holds_record = |(ledger, RunLocation { generation, run, .. }): &(i64, RunLocation)| {
            *ledger == record.ledger && *generation == record.generation && run.contains(record.entry, offset)
        };
        if !self.last_run.as_ref().is_some_and(holds_record) {
            self.last_run = unless_damaged(self.archived_run(record))?.map(|run| (record.ledger, run));
        }
        Ok(self.last_run.as_ref().is_some_and(holds_record))
    }

    fn archived_run(
        &self,
        &Record { ledger, entry, .. }: &Record<'_>,
    ) -> Result<Option<RunLocation>, StoreError> {
        let is_current = match self.state.table.ledgers.get(&ledger) {
            Some(row) => self.archive.ledger_created_at(ledger, row.created_at)?.is_some(),
            None => !self.state.table.is_deleted(ledger),
        };
        if is_current { self.archive.locate(ledger, entry) } else { Ok(None) }
    }
}
