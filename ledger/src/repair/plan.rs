//! Decides what a repair copies, by merging the salvaged log with what is left of the metadata.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::ops::Range;

use bytes::Bytes;
use folio_log::storage::Position;

use super::Source;
use super::report::RepairReport;
use crate::catalog::{Catalog, StoredCursor};
use crate::cursor::parse_cursor_key;
use crate::error::{MAX_NAME_BYTES, Mismatch};
use crate::managed::{LedgerRecord, NEXT_LEDGER_KEY, Pairing, RECENT_LEDGER_IDS, parse_record_key};
use crate::storage::HISTORY_KEY;
use crate::storage::{METADATA_FILE, MetadataReport};

pub(super) struct Plan {
    pub(super) managed: BTreeMap<String, ManagedPlan>,
    /// The application's own metadata values. `None` is a damaged one, which is not copied.
    pub(super) other_values: BTreeMap<String, Option<Bytes>>,
    /// Greater than every ledger ID and epoch in the source.
    pub(super) next_ledger_id: i64,
    /// Whether the metadata may lack values or changes that cannot be named.
    pub(super) is_incomplete: bool,
}

/// One managed ledger, with positions as they are in the source.
#[derive(Default)]
pub(super) struct ManagedPlan {
    /// Whether the record lists a ledger that the log does not have.
    has_missing_ledger: bool,
    /// The source's record. Its `id` is 0 if the record is lost.
    pub(super) record: LedgerRecord,
    pub(super) ledgers: BTreeMap<i64, LedgerPlan>,
    pub(super) cursors: Vec<StoredCursor>,
    /// The first ledger with entries that the metadata did not list.
    first_unlisted: Option<i64>,
    /// If the entries are to be held, the first ledger that a cursor must read in order to release them.
    pub(super) rescued_from: Option<i64>,
}

impl ManagedPlan {
    /// Returns the managed ledger's ID if the copy can keep it, because it has the same entries at the same positions.
    ///
    /// Replication derives its stream from the ID, and the destination recognizes duplicates only within a stream.
    pub(super) fn retained_id(&self) -> Option<u64> {
        let is_unchanged =
            self.first_unlisted.is_none() && self.ledgers.values().all(|ledger| ledger.lost.is_empty());
        Some(self.record.id).filter(|id| *id != 0 && is_unchanged)
    }
}

/// Returns `false` for an internal cursor, which advances without delivering anything to a consumer.
pub(super) fn is_consumer(cursor: &StoredCursor) -> bool {
    crate::cursor::is_consumer(&cursor.name, &cursor.head.properties)
}

pub(super) struct LedgerPlan {
    /// The number of entries, including lost ones.
    pub(super) entries: i64,
    pub(super) lost: Vec<Range<i64>>,
    /// The time at which the ledger was closed, or 0 if it was open or unlisted.
    pub(super) closed_at: u64,
}

impl LedgerPlan {
    /// Returns the number of intact entries before `entry`, which is that entry's ID in the copy.
    pub(super) fn intact_before(&self, entry: i64) -> i64 {
        let entry = entry.min(self.entries);
        entry - self.lost.iter().map(|lost| entry.clamp(lost.start, lost.end) - lost.start).sum::<i64>()
    }

    pub(super) fn intact(&self) -> i64 {
        self.intact_before(self.entries)
    }
}

impl Plan {
    /// Plans the repair and adds all losses to `report`.
    pub(super) fn new(log: &Source, catalog: Option<Catalog>, report: &mut RepairReport) -> Self {
        let catalog = usable_metadata(log, catalog, report);
        let next_id = next_ledger_id(log, &catalog);
        let has_metadata = catalog.report.values > 0;
        let known_ids = ids_known_to(&catalog);
        let has_unknown_ledger = has_unknown_ledger(log, &catalog);
        let Catalog { report: checked, pairing, records, mut cursors, mut other_values, .. } = catalog;
        // The remaining keys under `cursors/` fence former owners.
        other_values
            .retain(|key, _| key != NEXT_LEDGER_KEY && key != HISTORY_KEY && !key.starts_with("cursors/"));
        let mut plan =
            Self { managed: BTreeMap::new(), other_values, next_ledger_id: next_id, is_incomplete: false };

        let mut unknown: BTreeMap<_, _> = log.table.ledgers.iter().collect();
        let mut deleted = HashSet::new();
        for (name, record) in records {
            let mut managed = ManagedPlan {
                cursors: cursors.remove(&record.id).unwrap_or_default(),
                ..ManagedPlan::default()
            };
            // Returns the number of entries that the log has for one of this record's ledgers.
            let mut claim = |ledger: i64| {
                let row = log
                    .table
                    .ledgers
                    .get(&ledger)
                    .filter(|row| *row.group == name || row.group.is_empty())?;
                unknown.remove(&ledger).map(|_| row.next_entry)
            };
            for &ledger in &record.garbage {
                claim(ledger);
            }
            for listed in record.ledgers.iter() {
                let ledger = listed.ledger;
                let closed_at = listed.closed_at;
                let stored = claim(listed.ledger);
                // Entries after the listed end of a closed ledger were never acknowledged.
                let entries = if closed_at == 0 { stored.unwrap_or(0) } else { listed.entries };
                let lost = match stored {
                    Some(_) => log.lost_ranges(ledger, entries),
                    None => (entries > 0).then_some(0..entries).into_iter().collect(),
                };
                managed.has_missing_ledger |= stored.is_none();
                if stored.is_none() && closed_at == 0 && !record.is_deleted {
                    report
                        .other_losses
                        .push(format!("ledger {ledger} of {name:?}, which was open; its size is unknown"));
                }
                if stored > Some(entries) && pairing.is_none() {
                    report.other_losses.push(format!(
                        "entries from {ledger}:{entries} on of {name:?}: the unpaired metadata says they \
                         were never acknowledged"
                    ));
                }
                managed.ledgers.insert(ledger, LedgerPlan { entries, lost, closed_at });
            }
            if record.is_deleted {
                deleted.insert(name);
            } else {
                plan.managed.insert(name, ManagedPlan { record, ..managed });
            }
        }
        for (&ledger, row) in unknown {
            // The log cannot tell whether such a ledger was deleted, but the metadata may.
            if log.unconfirmed.contains(&ledger)
                && (known_ids.contains(&ledger) || !log.has_intact_entries(ledger))
            {
                continue;
            }

            // An empty ledger matters only as evidence that a managed ledger exists.
            if row.next_entry > 0 || !(row.group.is_empty() || deleted.contains(&*row.group)) {
                plan.adopt(log, &row.group, ledger, row.next_entry);
            }
        }
        // The log need not know a managed ledger that has no entries.
        let damaged = checked.damages.iter().filter_map(|damage| parse_record_key(damage.key.as_ref()?));
        for name in damaged.filter(|&name| checked.are_keys_intact && !deleted.contains(name)) {
            plan.managed.entry(name.to_owned()).or_default();
        }
        plan.reattach(cursors, report);
        plan.choose_rescued(&checked, pairing, has_unknown_ledger, report);
        for (name, managed) in &plan.managed {
            report_losses(name, managed, has_metadata, report);
        }
        plan
    }

    /// Marks the entries that no surviving cursor protects, or that a lost cursor may need.
    fn choose_rescued(
        &mut self,
        checked: &MetadataReport,
        pairing: Option<Pairing>,
        has_unknown_ledger: bool,
        report: &mut RepairReport,
    ) {
        let keys = checked.damages.iter().filter_map(|damage| parse_cursor_key(damage.key.as_ref()?));
        let with_lost_cursor: HashSet<_> =
            keys.filter(|&(_, piece, _)| piece == 0).map(|(id, ..)| id).collect();
        let is_key_lost = !checked.damages.is_empty() && !checked.are_keys_intact;
        let is_newer = |managed: &ManagedPlan| {
            // A crash can leave an empty ledger unlisted, but only a later record deletes a listed one.
            let newest =
                managed.ledgers.iter().rfind(|(_, plan)| plan.entries > 0 || managed.has_missing_ledger);
            newest.zip(pairing).is_some_and(|((&ledger, _), pairing)| {
                ledger >= pairing.unlisted_below && !managed.record.references(ledger)
            })
        };
        let is_outdated =
            checked.damages.is_empty() && (has_unknown_ledger || self.managed.values().any(is_newer));
        self.is_incomplete = is_key_lost || is_outdated;
        if is_outdated {
            report.other_losses.push(
                "recent changes to cursors and properties: the metadata is older than the log".to_owned(),
            );
        }
        for managed in self.managed.values_mut() {
            let id = managed.record.id;
            let has_consumer = managed.cursors.iter().any(is_consumer);
            let is_cursor_lost =
                is_key_lost || with_lost_cursor.contains(&id) || id == 0 && !with_lost_cursor.is_empty();
            managed.rescued_from = if is_cursor_lost || is_outdated && !has_consumer {
                managed.ledgers.iter().find(|(_, plan)| plan.intact() > 0).map(|(&ledger, _)| ledger)
            } else {
                // A rebuilt record that got all its cursors back needs no protection.
                managed.first_unlisted.filter(|_| id != 0 || !has_consumer)
            };
        }
    }

    /// Adds a ledger that the metadata does not know.
    fn adopt(&mut self, log: &Source, group: &str, ledger: i64, entries: i64) {
        let has_name = (1..=MAX_NAME_BYTES).contains(&group.len());
        let name = if has_name { group.to_owned() } else { format!("lost+found-{ledger}") };
        let managed = self.managed.entry(name).or_default();
        managed
            .ledgers
            .insert(ledger, LedgerPlan { entries, lost: log.lost_ranges(ledger, entries), closed_at: 0 });
        if entries > 0 {
            managed.first_unlisted.get_or_insert(ledger);
        }
    }

    /// Assigns the cursors of lost records to the managed ledgers that their positions point into.
    fn reattach(&mut self, orphans: BTreeMap<u64, Vec<StoredCursor>>, report: &mut RepairReport) {
        let mut names = HashMap::new();
        for (name, managed) in self.managed.iter().filter(|(_, managed)| managed.record.id == 0) {
            names.extend(managed.ledgers.keys().map(|&ledger| (ledger, name.clone())));
        }
        for cursors in orphans.into_values() {
            let name = cursors.iter().find_map(|cursor| names.get(&cursor.head.first_unacked.0));
            match name
                .and_then(|name| self.managed.get_mut(name))
                .filter(|managed| managed.cursors.is_empty())
            {
                Some(managed) => managed.cursors = cursors,
                None => report.other_losses.extend(
                    cursors
                        .iter()
                        .map(|cursor| format!("cursor {:?} of an unknown managed ledger", cursor.name)),
                ),
            }
        }
    }
}

/// Returns the metadata if it belongs to the log, and otherwise an empty catalog.
fn usable_metadata(log: &Source, catalog: Option<Catalog>, report: &mut RepairReport) -> Catalog {
    let losses = &mut report.other_losses;
    losses.extend(log.unattributed_damage.iter().map(|damage| format!("unidentified log data: {damage}")));
    let Some(mut catalog) = catalog else {
        losses.push(format!("all cursors and properties: {METADATA_FILE} is missing"));
        return Catalog::default();
    };
    if catalog.report.has_wrong_length && catalog.report.are_keys_intact {
        // Each value that was cut off has a damage of its own.
        catalog.report.damages.retain(|damage| damage.key.is_some());
    }
    let damages = &catalog.report.damages;
    losses.extend(damages.iter().map(|damage| format!("metadata: {damage}")));
    match Pairing::compare(log.table.store_id, catalog.pairing) {
        _ if catalog.report.values == 0 && !log.table.ledgers.is_empty() => {
            losses.push(format!("all cursors and properties: {METADATA_FILE} has no readable values"));
            catalog
        }
        Ok(()) => catalog,
        // The damage may have hit the store id.
        Err(Mismatch::MissingMetadata) if !damages.is_empty() && catalog.report.values > 0 => catalog,
        Err(Mismatch::MissingLog) if !log.unattributed_damage.is_empty() => catalog,
        // The metadata still says what the log held.
        Err(Mismatch::MissingLog) if log.table.ledgers.is_empty() => catalog,
        Err(mismatch) => {
            losses.push(format!("all cursors and properties: {mismatch}"));
            Catalog::default()
        }
    }
}

fn first_unreserved_id(catalog: &Catalog) -> Option<i64> {
    let value = catalog.other_values.get(NEXT_LEDGER_KEY)?.as_ref()?;
    Some(i64::from_le_bytes(*value.first_chunk()?))
}

/// Returns `true` if the log has a ledger whose ID the metadata has not reserved.
fn has_unknown_ledger(log: &Source, catalog: &Catalog) -> bool {
    let next_id = catalog.other_values.get(NEXT_LEDGER_KEY).and_then(Option::as_deref);
    let newest = log.table.ledgers.last_key_value().zip(catalog.pairing);
    newest.is_some_and(|((&ledger, _), pairing)| ledger >= pairing.first_unknown_ledger(next_id))
}

/// Returns the IDs for which the metadata lists every existing ledger, even if it is an older copy.
fn ids_known_to(catalog: &Catalog) -> Range<i64> {
    match catalog.pairing.zip(first_unreserved_id(catalog)) {
        Some((pairing, next)) if catalog.report.damages.is_empty() => {
            pairing.unlisted_below..next.saturating_sub(RECENT_LEDGER_IDS)
        }
        _ => 0..0,
    }
}

fn next_ledger_id(log: &Source, catalog: &Catalog) -> i64 {
    let counter = first_unreserved_id(catalog);
    let epoch = |epoch: u64| i64::try_from(epoch).unwrap_or(0);
    let rows = log.table.ledgers.iter().flat_map(|(&ledger, row)| [ledger, epoch(row.epoch)]);
    let records = catalog.records.values();
    let records =
        records.flat_map(|record| [record.ledgers.last().map_or(0, |last| last.ledger), epoch(record.epoch)]);
    let cursors = catalog.cursors.values().flatten();
    let cursors = cursors.flat_map(|cursor| [cursor.head.first_unacked.0, epoch(cursor.head.epoch)]);
    rows.chain(records).chain(cursors).chain(counter).max().unwrap_or(0).saturating_add(1)
}

fn report_losses(name: &str, managed: &ManagedPlan, has_metadata: bool, report: &mut RepairReport) {
    for (&ledger, plan) in &managed.ledgers {
        let at = |entry| Position { ledger, entry };
        report
            .lost_entries
            .extend(plan.lost.iter().map(|lost| (name.to_owned(), at(lost.start)..=at(lost.end - 1))));
    }
    if managed.record.id == 0 && has_metadata {
        let cursors = if managed.cursors.is_empty() { "cursors and " } else { "" };
        report.other_losses.push(format!("any {cursors}properties of {name:?}; its ledger list was rebuilt"));
    }
    for cursor in managed.cursors.iter().filter(|cursor| cursor.acks.is_none()) {
        report
            .other_losses
            .push(format!("the individual acknowledgements of cursor {:?} of {name:?}", cursor.name));
    }
}
