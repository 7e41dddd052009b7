//! Queries that combine the resident table with the archive. They can block on the disk.

use std::collections::BTreeSet;

use folio_sync::Arc;

use super::archive::ArchiveReader;
use super::{Shared, VisibleState};
use crate::storage::error::StoreError;
use crate::storage::layer::Directory;
use crate::storage::log::{LedgerInfo, LogSummary};

impl<D: Directory> Shared<D> {
    /// Runs `lookup` in the archive without the state lock, and then `combine` with it.
    ///
    /// Starts again if the archive was replaced in between, because the state may no longer override what
    /// `lookup` has found, and an error may only mean that a file was removed.
    fn query<A, T>(
        &self,
        lookup: impl Fn(ArchiveReader<'_>) -> Result<A, StoreError>,
        combine: impl FnOnce(&VisibleState, A) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let mut archive = Arc::clone(&self.state.lock().archive);
        loop {
            let found = lookup(archive.reader(&self.files));

            let state = self.state.lock();
            if Arc::ptr_eq(&archive, &state.archive) {
                return combine(&state, found?);
            }
            archive = Arc::clone(&state.archive);
        }
    }

    pub(super) fn last_confirmed(&self, ledger: i64) -> Result<i64, StoreError> {
        self.query(
            |archive| archive.ledger(ledger),
            |state, archived| match archived {
                Some(archived) if !state.table.overrides(ledger) => Ok(archived.row.next_entry - 1),
                _ => Ok(state.table.row(ledger)?.next_entry - 1),
            },
        )
    }

    pub(super) fn list(&self, group: &str) -> Result<Vec<LedgerInfo>, StoreError> {
        self.query(
            |archive| archive.members(group),
            |state, mut ledgers| {
                ledgers.retain(|info| !state.table.overrides(info.ledger));
                ledgers.extend(state.table.list(group));
                ledgers.sort_by_key(|info| info.ledger);
                Ok(ledgers)
            },
        )
    }

    pub(super) fn payload_bytes(&self, ledger: i64) -> Result<u64, StoreError> {
        self.query(
            |archive| archive.ledger(ledger),
            |state, mut archived| {
                if archived.is_none() || state.table.overrides(ledger) {
                    let row = state.table.row(ledger)?;
                    archived.take_if(|archived| archived.row.created_at != row.created_at);
                }

                let written =
                    state.index.ledger_runs(ledger).map(|location| u64::from(location.run.payload_bytes));
                let unwritten = state.unwritten.get(&ledger).into_iter().flat_map(|(_, entries)| entries);
                let recent: u64 = written.chain(unwritten.map(|entry| entry.len() as u64)).sum();
                Ok(recent + archived.map_or(0, |archived| archived.payload_bytes))
            },
        )
    }

    /// Returns the store ID and all groups.
    #[expect(
        clippy::redundant_closure_for_method_calls,
        reason = "the method is not generic over its lifetime"
    )]
    pub(super) fn summary(&self) -> Result<LogSummary, StoreError> {
        self.query(
            |archive| archive.group_names(),
            |VisibleState { table, .. }, mut names| {
                names.retain(|name| !table.groups.contains_key(name.as_str()));
                let resident = table.groups.iter().filter(|(_, group)| group.ledger_count() > 0);
                names.extend(resident.map(|(name, _)| name.to_string()));
                names.sort();
                Ok(LogSummary::new(table.store_id, names))
            },
        )
    }

    /// Returns the store ID, and the groups of the ledgers from `first_ledger` on.
    pub(super) fn summary_from(&self, first_ledger: i64) -> Result<LogSummary, StoreError> {
        self.query(
            |archive| {
                let mut groups = Vec::new();
                archive.visit_ledgers(first_ledger, &mut |ledger, row| groups.push((ledger, row.group)))?;
                Ok(groups)
            },
            |VisibleState { table, .. }, mut groups| {
                groups.retain(|&(ledger, _)| !table.overrides(ledger));
                let resident = table.ledgers.range(first_ledger..).map(|(_, row)| row.group.clone());
                let names: BTreeSet<_> = groups.into_iter().map(|(_, name)| name).chain(resident).collect();
                Ok(LogSummary::new(table.store_id, names.into_iter().map(String::from).collect()))
            },
        )
    }
}
