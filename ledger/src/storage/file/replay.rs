//! Walking the records of a segment and applying them to the ledger table.

use super::index::SegmentIndex;
use super::record::{Record, RecordKind};
use super::segment::{Segment, find_record};
use crate::position::Position;
use crate::storage::error::Damage;
use crate::storage::table::LedgerTable;

pub(super) fn segment_damage(segment: &Segment, offset: u64, what: &'static str) -> Damage {
    Damage { position: None, key: None, file: segment.name.clone(), offset, what }
}

/// What a segment is of the log.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SegmentRole {
    /// All of it was on disk before the next one began: it ends where no record is any more.
    Sealed,
    /// It also ends where something was being written.
    Newest,
}

/// Visits the records of a segment up to its end, and tells where that is.
pub(super) fn walk_records(
    segment: &Segment,
    bytes: &[u8],
    generation: u64,
    from: usize,
    part: SegmentRole,
    damages: &mut Vec<Damage>,
    mut visit: impl FnMut(u32, u32, &Record<'_>),
) -> usize {
    let mut at = from;
    let offset = |at: usize| u32::try_from(at).expect("a segment is smaller");
    loop {
        let flaw = match Record::decode(&bytes[at..], generation) {
            Ok((record, size)) => {
                visit(offset(at), offset(at + size), &record);
                at += size;
                continue;
            }
            Err(flaw) => flaw,
        };
        let goes_on = |record: &Record<'_>| part == SegmentRole::Sealed || record.synced_offset > offset(at);
        if find_record(bytes, generation, at, goes_on).is_none() {
            return at;
        }
        let mut damage = segment_damage(segment, at as u64, "the checksum is wrong");
        // Its entries have been there, and are not given out.
        if let Some((record, size)) = flaw.lost_record() {
            damage.position = Some(Position { ledger: record.ledger, entry: record.entry });
            visit(offset(at), offset(at + size), &record);
        }
        damages.push(damage);
        at = find_record(bytes, generation, at, |_| true).expect("one was found just now");
    }
}

/// Applies the record that occupies `at..end` of a segment.
pub(super) fn apply_record(
    table: &mut LedgerTable,
    runs: &mut SegmentIndex,
    (generation, at): (u64, u32),
    end: u32,
    record: &Record<'_>,
) {
    let &Record { kind, ledger, entry, epoch, payload, .. } = record;
    match kind {
        RecordKind::Entries => {
            // Nothing is ever appended to a closed one.
            if let Some(row) = table.ledgers.get_mut(&ledger)
                && !row.closed
                && let Some(extent) = record.extent(at, end)
            {
                if extent.entries.start < row.next_entry {
                    // The deletion of an earlier ledger of this number is damaged, and the creation of this one.
                    row.created_at = (generation, u64::from(at) - 1);
                    runs.remove_ledger(ledger);
                }
                table.set_next_entry(ledger, extent.entries.end);
                runs.push(ledger, &extent);
            }
        }
        RecordKind::Create => {
            runs.remove_ledger(ledger);
            table.delete(ledger);
            table.create(&String::from_utf8_lossy(payload), ledger, epoch, (generation, at.into()));
        }
        RecordKind::Recover | RecordKind::Close => {
            // It names the last entry, which may be missing.
            table.set_next_entry(ledger, entry.saturating_add(1).max(0));
            if kind == RecordKind::Close { table.close(ledger) } else { table.recover(ledger, epoch) }
        }
        RecordKind::Delete => {
            table.delete(ledger);
            runs.remove_ledger(ledger);
        }
        RecordKind::Moved => {
            if let Some(extent) = record.extent(at, end) {
                runs.push(ledger, &extent);
            }
        }
        RecordKind::Pair => table.store_id = Some(epoch),
        RecordKind::Snapshot | RecordKind::SyncMarker => {}
    }
}
