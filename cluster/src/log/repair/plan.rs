//! Decides what a repair changes, from a writer's rows and the survey of its objects.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use folio_ledger::{Position, RepairReport};

use super::survey::{Found, Survey};
use crate::kv::Op;
use crate::log::collect::Failure;
use crate::log::deleted::DeletedTags;
use crate::log::names::{SPAN_OBJECTS, first_object_of};
use crate::log::row::{Row, StoredRow};
use crate::log::seal::{is_debris, sealing_operations};

/// Entries that etcd does not know.
pub(super) struct Addition {
    /// The ledger as it was written, with the extent of what is added.
    pub(super) row: Row,
    /// If set, the entries from this ID on are copied to a new ledger. Otherwise the row is stored.
    pub(super) copy_from: Option<i64>,
    /// Whether the entries may be those of a crash, which were never acknowledged.
    pub(super) may_be_debris: bool,
}

/// The changes of a repair. An addition without a group goes to a topic of its own.
#[derive(Default)]
pub(crate) struct Plan {
    pub(super) updates: Vec<Op>,
    pub(super) additions: BTreeMap<String, Vec<Addition>>,
    pub(super) seals: Vec<Op>,
    /// The groups of all ledgers, and the greatest ID in each.
    pub(super) groups: BTreeMap<String, i64>,
    pub(super) used_ids: BTreeSet<i64>,
    /// The notes of the copies that an earlier attempt has completed.
    pub(super) copied: BTreeSet<String>,
    pub(super) report: RepairReport,
    /// Whether the bucket shows changes that etcd lacks.
    pub(crate) is_outdated: bool,
}

impl Plan {
    pub(super) async fn add_writer(
        &mut self,
        survey: &Survey<'_>,
        mut ledgers: BTreeMap<u64, Found>,
    ) -> Result<(), Failure> {
        let Survey { log, writer, head, objects } = survey;
        let deleted = DeletedTags::load(log, *writer).await?;
        let may_be_debris = is_debris(objects.iter().copied().filter(|name| !name.is_below(*head)));
        for stored in log.kv.scan(&writer.rows_prefix(), false).await? {
            let stored = StoredRow::decode(&stored)?;
            let (row, found) = (&stored.row, ledgers.remove(&stored.row.tag).unwrap_or_default());
            self.used_ids.insert(row.ledger);
            let last = self.groups.entry(row.group.clone()).or_default();
            *last = row.ledger.max(*last);
            let length = row.end.map_or(found.written.entries, |end| end.entries);
            if found.readable.entries < length && deleted.contains(row.tag) {
                self.is_outdated = true;
                self.updates.extend(row.delete());
            } else if objects.is_empty() && length > 0 {
                // The list of deleted ledgers goes with a writer's last objects.
                self.is_outdated = true;
                self.updates.extend(row.delete());
                let loss =
                    format!("ledger {} of {:?}, unless it was consumed or deleted", row.ledger, row.group);
                self.report.other_losses.push(loss);
            } else {
                self.update(&stored, &found, *head, may_be_debris);
            }
        }
        for (tag, found) in ledgers {
            let row = Row { writer: writer.0, tag, ..Row::default() };
            if found.written.first_object >= *head {
                self.is_outdated = true;
                if !deleted.contains(tag) {
                    self.restore(found.with_origin(row), &found);
                }
            } else if found.first_uncommitted.is_some() && !may_be_debris {
                // Brokers have deleted it after the restore, without knowing of its newer entries.
                self.is_outdated = true;
                let row = Row { end: Some(found.written), ..found.with_origin(row) };
                let added = Addition { row, copy_from: found.first_uncommitted, may_be_debris };
                self.additions.entry(added.row.group.clone()).or_default().push(added);
            }
        }
        let end = survey.spans().last().map_or(0, |span| span + 1).max(head.div_ceil(SPAN_OBJECTS));
        self.seals.extend(sealing_operations(*writer, first_object_of(end)));
        self.seals.extend([Op::Delete(writer.retired_key()), Op::Delete(writer.mark_key())]);
        // A tag that an outdated etcd has deleted may be back.
        self.seals.push(Op::DeletePrefix(writer.changes_prefix()));
        Ok(())
    }

    /// Closes a known ledger with the entries that can be read, and plans to copy any others.
    fn update(&mut self, stored: &StoredRow, found: &Found, head: u64, may_be_debris: bool) {
        let row = &stored.row;
        let is_newer = found.written.entries > 0 && found.written.last_object >= head;
        match row.end {
            Some(end) if end.entries <= found.readable.entries => {
                // Brokers may have closed it after the restore, at the head that etcd then had.
                if is_newer && found.end > end.entries && row.cut.is_some() {
                    self.is_outdated |= !may_be_debris;
                    self.report_gaps(row, found, found.written.entries);
                    let row = Row { end: Some(found.written), ..row.clone() };
                    let added = Addition { row, copy_from: Some(end.entries), may_be_debris };
                    self.additions.entry(added.row.group.clone()).or_default().push(added);
                }
            }
            end => {
                self.is_outdated |= is_newer;
                self.report.entries += if end.is_none() { found.readable.entries.cast_unsigned() } else { 0 };
                self.updates.extend(Row { end: Some(found.readable), ..row.clone() }.put(&stored.unknown));
                self.salvage_rest(row, found, end.unwrap_or(found.written).entries);
            }
        }
    }

    /// Plans the row of a ledger that etcd does not know.
    fn restore(&mut self, row: Row, found: &Found) {
        self.salvage_rest(&row, found, found.written.entries);
        if found.readable.entries > 0 {
            let row = Row { start: found.readable.first_object, end: Some(found.readable), ..row };
            self.additions.entry(row.group.clone()).or_default().push(Addition {
                row,
                copy_from: None,
                may_be_debris: false,
            });
        }
    }

    /// Reports the gaps of a ledger of `length`, and plans to copy the entries after the first to a new topic.
    fn salvage_rest(&mut self, row: &Row, found: &Found, length: i64) {
        self.report_gaps(row, found, length);
        if found.end > found.readable.entries {
            let row = Row { end: Some(found.written), ..row.clone() };
            let added = Addition { row, copy_from: Some(found.readable.entries), may_be_debris: false };
            self.additions.entry(String::new()).or_default().push(added);
        }
    }

    fn report_gaps(&mut self, row: &Row, found: &Found, length: i64) {
        let at = |entry| Position { ledger: row.ledger, entry };
        let gaps = found.gaps.iter().cloned().chain(std::iter::once(found.end..length));
        for Range { start, end } in gaps.filter(|gap| !gap.is_empty()) {
            if row.group.is_empty() {
                self.report.other_losses.push(format!("{} entries of an unknown topic", end - start));
            } else {
                self.report.lost_entries.push((row.group.clone(), at(start)..=at(end - 1)));
            }
        }
    }
}
