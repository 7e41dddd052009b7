//! Decides what a repair changes, from a writer's rows and the survey of its objects.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use folio_ledger::storage::MetadataStore;
use folio_ledger::{Position, RepairReport, has_ended};
use roaring::RoaringTreemap;

use super::survey::{Survey, SurveyedLedger};
use crate::kv::Op;
use crate::log::collect::Failure;
use crate::log::deleted::DeletedTags;
use crate::log::names::{SPAN_OBJECTS, first_object_of};
use crate::log::row::{Change, Row, StoredRow};
use crate::log::seal::sealing_operations;

/// The key in [`Plan::additions`] of the entries that go to a `lost+found` topic each.
///
/// It is also the group of a row whose objects do not name one.
pub(super) const LOST_AND_FOUND: &str = "";

/// The starts of the names that are reserved for compacted snapshots and for journals.
const INTERNAL_PREFIXES: [&str; 2] = ["folio://compacted/", "folio://server/"];

/// Entries that etcd does not know.
pub(super) struct Addition {
    /// The ledger as it was written, with the extent of what is added.
    pub(super) row: Row,
    /// If set, the entries from this ID on are copied to a new ledger. Otherwise the row is stored.
    pub(super) copy_from: Option<i64>,
    /// Whether the entries may have been in flight when their writer died, and so were never acknowledged.
    pub(super) may_be_debris: bool,
}

impl Addition {
    pub(super) fn is_copy(&self) -> bool {
        self.copy_from.is_some()
    }
}

/// The changes of a repair.
#[derive(Default)]
pub(crate) struct Plan {
    /// The operations that close, shorten or delete the ledgers that etcd knows.
    pub(super) updates: Vec<Op>,
    /// The ledgers to add, by their group or [`LOST_AND_FOUND`].
    pub(super) additions: BTreeMap<String, Vec<Addition>>,
    /// The operations that make all objects of the departed writers count as committed.
    pub(super) seals: Vec<Op>,
    /// For every group, the ID that an added ledger must exceed.
    pub(super) last_ids: BTreeMap<String, i64>,
    /// The ledger IDs that are taken, in any group.
    pub(super) used_ids: BTreeSet<i64>,
    /// The [keys](super::notes::copy_key) of the ledgers that need no copy after an earlier attempt.
    pub(super) finished_copies: BTreeSet<String>,
    pub(super) report: RepairReport,
    /// Whether the bucket shows changes that etcd lacks, apart from the additions.
    pub(super) is_outdated: bool,
}

/// What the decisions about a ledger need to know of its writer.
struct WriterState {
    /// The first object that etcd has not committed.
    head: u64,
    has_objects: bool,
    /// The tags of the ledgers whose deletion is recorded in the bucket.
    deleted: RoaringTreemap,
    /// The tags of the ledgers whose deletion is recorded in etcd, because no collector has finished it.
    uncollected: RoaringTreemap,
    /// Whether a crash can explain the uncommitted objects, even if etcd is current.
    may_be_debris: bool,
}

impl WriterState {
    async fn load(survey: &Survey<'_>) -> Result<Self, Failure> {
        let mut uncollected = RoaringTreemap::new();
        for stored in survey.log.kv.scan(&survey.writer.changes_prefix(), false).await? {
            let change = Change::decode(&stored)?;
            if change.is_deleted {
                uncollected.insert(change.row.tag);
            }
        }

        Ok(Self {
            head: survey.head,
            has_objects: !survey.objects.is_empty(),
            deleted: DeletedTags::load(survey.log, survey.writer).await?,
            uncollected,
            may_be_debris: survey.uncommitted.may_be_debris_from(survey.head),
        })
    }

    /// Returns `true` if the ledger `tag` has been deleted, and a crash can explain its uncommitted entries.
    fn is_deleted_with_debris(&self, tag: u64) -> bool {
        self.may_be_debris && (self.deleted.contains(tag) || self.uncollected.contains(tag))
    }
}

impl Plan {
    /// Plans the changes for one writer. `ledgers` is the result of its `survey`, by tag.
    pub(super) async fn add_writer(
        &mut self,
        survey: &Survey<'_>,
        mut ledgers: BTreeMap<u64, SurveyedLedger>,
    ) -> Result<(), Failure> {
        let writer = WriterState::load(survey).await?;

        for stored in survey.log.kv.scan(&survey.writer.rows_prefix(), false).await? {
            let stored = StoredRow::decode(&stored)?;
            let found = ledgers.remove(&stored.row.tag).unwrap_or_default();
            self.add_known_ledger(&stored, &found, &writer);
        }

        // The remaining ledgers have no row.
        for (tag, found) in ledgers {
            let row = found.with_origin(Row { writer: survey.writer.0, tag, ..Row::default() });
            self.add_unknown_ledger(row, &found, &writer);
        }

        self.seal(survey);
        Ok(())
    }

    fn add_known_ledger(&mut self, stored: &StoredRow, found: &SurveyedLedger, writer: &WriterState) {
        let row = &stored.row;
        self.used_ids.insert(row.ledger);
        let last_id = self.last_ids.entry(row.group.clone()).or_default();
        *last_id = row.ledger.max(*last_id);

        // The row of an open ledger has no length, so the newest table decides.
        let length = row.end.unwrap_or(found.written).entries;
        let is_complete = found.readable.entries >= length;
        let has_uncommitted = found.written.entries > 0 && found.written.last_object >= writer.head;

        if !is_complete && writer.deleted.contains(row.tag) {
            // The ledger was deleted and collected after etcd's state, so only its debris can be needed.
            self.delete(row);
            if writer.may_be_debris {
                self.copy_uncommitted(row.clone(), found, writer);
            }
        } else if !writer.has_objects && length > 0 {
            // The list of deleted ledgers is collected with a writer's last objects, so a deletion looks like a loss.
            self.delete(row);
            let loss = format!("ledger {} of {:?}, unless it was consumed or deleted", row.ledger, row.group);
            self.report.other_losses.push(loss);
        } else if row.end.is_none() || !is_complete {
            self.is_outdated |= has_uncommitted;
            self.close_at_readable_end(stored, found);
            self.salvage_after_gap(row, found, length);
        } else if has_uncommitted && found.end > length && row.cut.is_some() {
            // Brokers may have recovered the ledger after the restore, and cut it at the outdated head.
            self.report_gaps(row, found, found.written.entries);

            let row = Row { end: Some(found.written), ..row.clone() };
            self.add(Addition { row, copy_from: Some(length), may_be_debris: writer.may_be_debris });
        }
    }

    /// Plans the changes for a ledger without a row. If etcd has committed all its objects, it was simply deleted.
    fn add_unknown_ledger(&mut self, row: Row, found: &SurveyedLedger, writer: &WriterState) {
        if found.written.first_object < writer.head {
            self.copy_uncommitted(row, found, writer);
        } else if writer.is_deleted_with_debris(row.tag) {
            self.report_gaps(&row, found, found.written.entries);
            self.copy_uncommitted(row, found, writer);
        } else {
            // The whole ledger was written after etcd's state.
            self.is_outdated = true;
            if !writer.deleted.contains(row.tag) {
                self.restore(row, found);
            }
        }
    }

    /// Plans to copy the uncommitted entries of a deleted ledger, if it has any.
    ///
    /// Brokers may have deleted it after a restore, without knowing of those entries.
    fn copy_uncommitted(&mut self, row: Row, found: &SurveyedLedger, writer: &WriterState) {
        if found.first_uncommitted.is_none() {
            return;
        }

        let row = Row { end: Some(found.written), ..row };
        self.add(Addition { row, copy_from: found.first_uncommitted, may_be_debris: writer.may_be_debris });
    }

    /// Plans to seal a writer after its last span, and to let the collector examine it from the start.
    fn seal(&mut self, survey: &Survey<'_>) {
        let writer = survey.writer;

        // The newest committed spans may have been collected or lost, and the head must not move back.
        let stored_spans = survey.spans().last().map_or(0, |span| span + 1);
        let committed_spans = survey.committed.div_ceil(SPAN_OBJECTS);
        let head = first_object_of(stored_spans.max(committed_spans));
        self.seals.extend(sealing_operations(writer, head));

        self.seals.extend([Op::Delete(writer.retired_key()), Op::Delete(writer.mark_key())]);
        // The changes may list the deletion of a tag that the repair restores.
        self.seals.push(Op::DeletePrefix(writer.changes_prefix()));
    }

    /// Moves the debris of deleted and terminated topics to `lost+found` topics.
    ///
    /// It probably had no receipts, so it must not bring its topic back, reopen it, or enter a later one of that name.
    /// But brokers on a restored etcd may have ended the topic without knowing of acknowledged entries.
    ///
    /// The debris of an abandoned snapshot or an expired journal is dropped, because its entries are not messages.
    pub(super) async fn set_aside_debris(&mut self, metadata: &dyn MetadataStore) -> Result<(), Failure> {
        let mut debris = Vec::new();
        for (group, additions) in self.additions.iter_mut().filter(|(group, _)| *group != LOST_AND_FOUND) {
            let is_deleted = !self.last_ids.contains_key(group);
            for added in std::mem::take(additions) {
                if added.may_be_debris && (is_deleted || has_ended(metadata, group, added.row.epoch).await?) {
                    debris.push(added);
                } else {
                    additions.push(added);
                }
            }
        }

        debris.retain(|added| !INTERNAL_PREFIXES.iter().any(|prefix| added.row.group.starts_with(prefix)));
        self.additions.entry(LOST_AND_FOUND.to_owned()).or_default().extend(debris);
        Ok(())
    }

    /// Returns `true` if the topics must be held, and their transactions recovered.
    ///
    /// Added entries need that even if etcd is current: no subscription may retain them, and their topic may not know
    /// that their transaction was aborted.
    pub(crate) fn is_ahead_of_etcd(&self) -> bool {
        self.is_outdated || self.additions.values().any(|additions| !additions.is_empty())
    }

    fn add(&mut self, added: Addition) {
        self.additions.entry(added.row.group.clone()).or_default().push(added);
    }

    /// Plans to delete the row of a ledger that the bucket no longer has.
    fn delete(&mut self, row: &Row) {
        self.is_outdated = true;
        self.updates.extend(row.delete());
    }

    /// Plans to close an open ledger, or to shorten a closed one, so that all its entries can be read.
    fn close_at_readable_end(&mut self, stored: &StoredRow, found: &SurveyedLedger) {
        if stored.row.end.is_none() {
            self.report.entries += found.readable.entries.cast_unsigned();
        }

        let closed = Row { end: Some(found.readable), ..stored.row.clone() };
        self.updates.extend(closed.put(&stored.unknown));
    }

    /// Plans the row of a ledger that etcd does not know.
    fn restore(&mut self, row: Row, found: &SurveyedLedger) {
        self.salvage_after_gap(&row, found, found.written.entries);

        if found.readable.entries > 0 {
            let row = Row { start: found.readable.first_object, end: Some(found.readable), ..row };
            self.add(Addition { row, copy_from: None, may_be_debris: false });
        }
    }

    /// Reports the gaps of a ledger of `length`, and plans to copy the entries after the first gap to a new topic.
    fn salvage_after_gap(&mut self, row: &Row, found: &SurveyedLedger, length: i64) {
        self.report_gaps(row, found, length);

        if found.end > found.readable.entries {
            let row = Row { end: Some(found.written), ..row.clone() };
            let added = Addition { row, copy_from: Some(found.readable.entries), may_be_debris: false };
            self.additions.entry(LOST_AND_FOUND.to_owned()).or_default().push(added);
        }
    }

    fn report_gaps(&mut self, row: &Row, found: &SurveyedLedger, length: i64) {
        let position = |entry| Position { ledger: row.ledger, entry };
        let missing_tail = found.end..length;
        let gaps = found.gaps.iter().chain([&missing_tail]).filter(|gap| !gap.is_empty());

        for &Range { start, end } in gaps {
            if row.group.is_empty() {
                self.report.other_losses.push(format!("{} entries of an unknown topic", end - start));
            } else {
                self.report.lost_entries.push((row.group.clone(), position(start)..=position(end - 1)));
            }
        }
    }
}
