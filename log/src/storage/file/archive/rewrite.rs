//! Copying the live entries of segments to sorted segments.

use folio_sync::Arc;

use super::ArchiveFiles;
use super::job::{Job, JobFailure, RecentSegment};
use super::output::{Output, STEP_BYTES};
use super::reader::inconsistent;
use super::sorted::SortedWriter;
use crate::position::Position;
use crate::storage::error::StoreError;
use crate::storage::file::files::read_error;
use crate::storage::file::locations::RunLocation;
use crate::storage::file::pack;
use crate::storage::file::record::{self, ALIGN, Record};
use crate::storage::file::replay::segment_damage;
use crate::storage::file::scan::{ReadBatch, ReadWindow, RunScan};
use crate::storage::file::segment::candidate_offsets;
use crate::storage::log::ReadLimits;
use crate::storage::table::LedgerTable;

/// A segment up to this size is always sorted in memory.
const SMALL_SEGMENT_BYTES: usize = 4 << 20;
/// So is a larger one with more seek points than this, if memory allows, because each would take a system call.
const MAX_SEPARATE_READS: usize = 32_768;

/// The place of a verified record of entries in its segment.
#[derive(Clone)]
struct FoundRecord {
    first_entry: i64,
    offset: u32,
    payload_length: u32,
}

/// Copies the runs of a log segment in ledger order.
///
/// The segment is read in one pass, because the records of each run can be anywhere in it. If few reads can fetch the
/// runs, that pass only fills the page cache, so that the process's memory does not rise by the size of a segment.
pub(super) fn sort_segment(
    source: &RecentSegment,
    Job { table, policy, .. }: &Job,
    files: &dyn ArchiveFiles,
    output: &Output<'_>,
    writer: &mut SortedWriter<'_>,
) -> Result<(), JobFailure> {
    let end = source.runs.iter().map(|(_, run)| run.end_offset).max().unwrap_or(0) as usize;
    let seek_points: usize = source.runs.iter().map(|(_, run)| run.seek_point_count()).sum();
    let is_in_memory =
        end <= SMALL_SEGMENT_BYTES || seek_points > MAX_SEPARATE_READS && end <= policy.memory.sort_bytes();

    let mut bytes = vec![0; if is_in_memory { end } else { STEP_BYTES }];
    for offset in (0..end).step_by(STEP_BYTES) {
        let start = if is_in_memory { offset } else { 0 };
        let step = &mut bytes[start..][..STEP_BYTES.min(end - offset)];
        let read = files.read_at(&source.file, offset as u64, step);
        read.map_err(|error| {
            JobFailure::of_source(source.generation, read_error(&source.file.name, &error))
        })?;
        output.pace()?;
    }
    if is_in_memory {
        return copy_from_memory(source, &bytes, table, output, writer);
    }

    for (ledger, run) in &source.runs {
        writer.start_ledger(*ledger, table.ledgers.get(ledger).ok_or_else(inconsistent)?.clone())?;
        let segment = Arc::clone(&source.file);
        let location = RunLocation { segment, generation: source.generation, run: run.clone() };
        copy_run(*ledger, &location, files, writer)?;
    }
    Ok(())
}

/// Copies the runs of a log segment from its `bytes`.
fn copy_from_memory(
    source: &RecentSegment,
    bytes: &[u8],
    table: &LedgerTable,
    output: &Output<'_>,
    writer: &mut SortedWriter<'_>,
) -> Result<(), JobFailure> {
    let unreadable = |error| JobFailure::of_source(source.generation, error);
    for ((ledger, run), records) in source.runs.iter().zip(find_records(source, bytes, output)?) {
        writer.start_ledger(*ledger, table.ledgers.get(ledger).ok_or_else(inconsistent)?.clone())?;

        let mut next_entry = run.first_entry;
        for FoundRecord { first_entry, offset, payload_length } in records {
            if first_entry != next_entry {
                break;
            }
            let payload = &bytes[offset as usize + record::HEADER_BYTES..][..payload_length as usize];
            for entry in pack::decode_entries(payload) {
                writer.push(next_entry, entry)?;
                next_entry += 1;
            }
        }

        // A copy without the damaged record would also lose the intact ones after it.
        if next_entry != run.next_entry {
            let damage = segment_damage(&source.file, 0, "checksum mismatch");
            let position = Position { ledger: *ledger, entry: next_entry };
            return Err(unreadable(StoreError::Damaged(damage.with_position(position))));
        }
    }
    Ok(())
}

/// Returns the intact records of each of the source's runs, in file order.
fn find_records(
    source: &RecentSegment,
    bytes: &[u8],
    output: &Output<'_>,
) -> Result<Vec<Vec<FoundRecord>>, StoreError> {
    let to_u32 = |value: usize| u32::try_from(value).expect("segment offsets fit in u32");
    let mut found = vec![Vec::new(); source.runs.len()];
    let mut at = source.runs.iter().map(|(_, run)| run.start_offset()).min().unwrap_or(0) as usize;

    while at < bytes.len() {
        let Ok((record, size)) = Record::decode(&bytes[at..], source.generation) else {
            // The damaged record may be garbage.
            at = candidate_offsets(bytes, source.generation, at + ALIGN).next().unwrap_or(bytes.len());
            continue;
        };

        let offset = to_u32(at);
        let index = source
            .runs
            .partition_point(|(ledger, run)| (*ledger, run.next_entry) <= (record.ledger, record.entry));
        if let Some((ledger, run)) = source.runs.get(index)
            && record.kind.has_entries()
            && *ledger == record.ledger
            && run.contains(record.entry, offset)
        {
            let payload_length = to_u32(record.payload.len());
            found[index].push(FoundRecord { first_entry: record.entry, offset, payload_length });
        }

        if at % STEP_BYTES + size >= STEP_BYTES {
            output.pace()?;
        }
        at += size;
    }
    Ok(found)
}

/// Copies a run of the writer's current ledger.
pub(super) fn copy_run(
    ledger: i64,
    location: &RunLocation,
    files: &dyn ArchiveFiles,
    writer: &mut SortedWriter<'_>,
) -> Result<(), JobFailure> {
    const LIMITS: ReadLimits = ReadLimits { entries: 4096, bytes: STEP_BYTES };
    let read_at = |offset, buffer: &mut [u8]| files.read_at(&location.segment, offset, buffer);
    let mut window = ReadWindow::default();
    let mut next_entry = location.run.first_entry;

    while next_entry < location.run.next_entry {
        let mut batch = ReadBatch::new(ledger, next_entry, LIMITS);
        let read = RunScan::new(location, &batch).read(read_at, &mut window, &mut batch);
        read.map_err(|error| JobFailure::of_source(location.generation, error))?;

        for entry in batch.entries {
            writer.push(next_entry, &entry)?;
            next_entry += 1;
        }
    }
    Ok(())
}
