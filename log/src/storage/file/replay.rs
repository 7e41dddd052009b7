//! Walking the records of a segment and applying them to the ledger table.

use std::io;

use super::index::SegmentIndex;
use super::record::{Record, RecordKind};
use super::record_reader::RecordReader;
use super::segment::Segment;
use super::snapshot;
use crate::position::Position;
use crate::storage::error::Damage;
use crate::storage::table::LedgerTable;

pub(super) fn segment_damage(segment: &Segment, offset: u64, what: &'static str) -> Damage {
    Damage { position: None, key: None, file: segment.name.clone(), offset, what }
}

/// A segment's position in the log, which determines how an invalid record is interpreted.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SegmentRole {
    /// The segment was fully synced. An invalid record is damage if any intact record follows it.
    Sealed,
    /// The segment may end in a torn write. An invalid record is damage only if a later record proves that it
    /// was synced.
    Newest,
}

/// Calls `visit` with the start offset, end offset and contents of each record, beginning at `from`.
///
/// Adds damaged records to `damages`, and returns the offset at which the segment's records end.
pub(super) fn walk_records(
    segment: &Segment,
    reader: &mut RecordReader<'_>,
    from: usize,
    role: SegmentRole,
    damages: &mut Vec<Damage>,
    mut visit: impl FnMut(u32, u32, &Record<'_>),
) -> io::Result<usize> {
    let mut at = from;
    let offset = |at: usize| u32::try_from(at).expect("segment offsets fit in u32");
    loop {
        let error = match reader.decode(at)? {
            Ok((record, size)) => {
                visit(offset(at), offset(at + size), &record);
                at += size;
                continue;
            }
            Err(error) => error,
        };
        let proves_damage =
            |record: &Record<'_>| role == SegmentRole::Sealed || record.synced_offset > offset(at);
        let Some(proof) = reader.find(at + 1, proves_damage)? else { return Ok(at) };

        let mut damage = segment_damage(segment, at as u64, "checksum mismatch");
        // The intact header proves that the entries existed, so visit the record without its payload.
        if let Some((record, size)) = error.lost_record() {
            damage.position = Some(Position { ledger: record.ledger, entry: record.entry });
            visit(offset(at), offset(at + size), &record);
        }
        damages.push(damage);
        at = reader.find(at + 1, |_| true)?.unwrap_or(proof);
    }
}

/// Applies the record that occupies `start..end` of a segment to `table` and `runs`.
pub(super) fn apply_record(
    table: &mut LedgerTable,
    runs: &mut SegmentIndex,
    (generation, start): (u64, u32),
    end: u32,
    record: &Record<'_>,
) {
    let &Record { kind, ledger, entry, epoch, payload, .. } = record;
    match kind {
        RecordKind::Entries => {
            // A closed ledger cannot have received an append.
            if let Some(row) = table.ledgers.get_mut(&ledger)
                && !row.closed
                && let Some(extent) = record.extent(start, end)
            {
                if extent.entries.start < row.next_entry {
                    // The entry IDs restarted, so the ledger was deleted and created again, and both of those
                    // records are damaged.
                    row.created_at = (generation, u64::from(start) - 1);
                    runs.remove_ledger(ledger);
                }
                table.set_next_entry(ledger, extent.entries.end);
                runs.push(ledger, &extent);
            }
        }
        RecordKind::Create => {
            runs.remove_ledger(ledger);
            table.delete(ledger);
            table.create(&String::from_utf8_lossy(payload), ledger, epoch, (generation, start.into()));
        }
        RecordKind::Recover | RecordKind::Close => {
            // The record holds the ID of the last entry, even if that entry is missing.
            table.set_next_entry(ledger, entry.saturating_add(1).max(0));
            if kind == RecordKind::Close { table.close(ledger) } else { table.recover(ledger, epoch) }
        }
        RecordKind::Delete => {
            table.delete_resident(ledger, entry != 0);
            runs.remove_ledger(ledger);
        }
        RecordKind::Moved => {
            if let Some(extent) = record.extent(start, end) {
                runs.push(ledger, &extent);
            }
        }
        RecordKind::Pair => table.store_id = Some(epoch),
        RecordKind::Load => table.load(&snapshot::decode(payload).unwrap_or_default()),
        RecordKind::Checkpoint => table.checkpoint = epoch,
        RecordKind::Snapshot | RecordKind::SyncMarker => {}
    }
}
