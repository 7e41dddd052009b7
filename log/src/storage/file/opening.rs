//! Opening a store: locking the directory, recovering the log, and preparing it for writes.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::io;

use folio_sync::{Arc, Mutex};

use super::archive::Archive;
use super::archiver::Archiver;
use super::files::SegmentFiles;
use super::options::{FileOptions, OpenError, OpenReport};
use super::record::{self, MARKER_OPEN, Record};
use super::record_reader::{RecordReader, WINDOW_BYTES};
use super::recovery::{RecoveredLog, UnsyncedTail, recover_log};
use super::roll::{ActiveSegment, activate_segment};
use super::scan::ReadAheadCache;
use super::segment::{self, FileKind, Segment, next_generation, write_zeros};
use super::segment_pool::{RESERVED_SEGMENTS, SegmentPool};
use super::writer::{LogWriter, deletion_reserve};
use super::{Shared, VisibleState};
use crate::storage::inbox::{Inbox, InboxLimits};
use crate::storage::layer::opening::lock_directory;
use crate::storage::layer::{Directory, Hold, Mode, StoreFile, lock_mark};

pub(super) type OpenedStore<D> = (Arc<Shared<D>>, Option<LogWriter<D>>, OpenReport);

pub(super) fn open<D: Directory>(directory: D, options: FileOptions) -> Result<OpenedStore<D>, OpenError> {
    let path = directory.place();
    try_open(directory, options).map_err(|error| error.with_path(path))
}

fn try_open<D: Directory>(directory: D, options: FileOptions) -> Result<OpenedStore<D>, OpenError> {
    let capabilities = options.validate()?;
    let hold = if options.read_only { Hold::Shared } else { Hold::Alone };
    let lock = lock_directory(&directory, hold)?;
    let mode = if options.read_only { Mode::Read } else { Mode::Write };
    let files = SegmentFiles::new(directory, mode, options.max_open_files);
    let mut log = recover_log(&files)?;
    let has_crashed = log.active.is_some() && log.tail.shutdown_marker.is_none();
    if !options.read_only {
        prepare_for_writes(&files, &mut log, &options)?;
        lock_mark::mark(&files.directory)?;
    }

    let RecoveredLog {
        table,
        index,
        archive,
        archive_files,
        active,
        free_segments,
        unused_slots,
        next_slot,
        last_generation,
        report,
        ..
    } = log;
    let archive = Arc::new(archive);
    let archiver =
        Archiver::new(Arc::clone(&archive), archive_files.iter().map(|file| file.slot).max().unwrap_or(0));
    let limits = InboxLimits { max_items: options.max_queued, max_weight: options.max_queued_bytes };
    let shared = Arc::new(Shared {
        files,
        capabilities,
        inbox: Inbox::new(limits),
        state: Mutex::new(VisibleState {
            table: table.clone(),
            index,
            archive,
            unwritten: HashMap::new(),
            failure: None,
            refusal: None,
        }),
        read_ahead: ReadAheadCache::default(),
        _lock: lock,
        options,
    });
    let mut writer = active.filter(|_| !shared.options.read_only).map(|active| {
        let mut writer = LogWriter::new(
            Arc::clone(&shared),
            table,
            active,
            SegmentPool::new(unused_slots, next_slot),
            archiver,
        );
        // Never reuse a generation, even one whose segment failed to activate.
        writer.last_generation = last_generation.max(writer.last_generation);
        for (generation, segment) in free_segments {
            writer.add_free_segment(generation, segment);
        }
        if !has_crashed {
            writer.disarm_idle_marker();
        }
        writer
    });
    if let Some(writer) = &mut writer {
        writer.restore_reserves().map_err(io::Error::other)?;
    }
    Ok((shared, writer, report))
}

/// Gives a recovered log a durable active segment and its spare segments, and removes the files that a crash has left.
///
/// Fails without changing a file if the log is damaged, or does not fit the options.
fn prepare_for_writes<D: Directory>(
    files: &SegmentFiles<D>,
    log: &mut RecoveredLog<D::File>,
    options: &FileOptions,
) -> Result<(), OpenError> {
    if !log.report.damages.is_empty() {
        return Err(OpenError::Damaged(std::mem::take(&mut log.report.damages)));
    }
    if !options.can_hold(&log.table) {
        return Err(OpenError::Options(
            "`segment_bytes` is too small for the existing ledgers; use at least its previous value",
        ));
    }

    if let Some(active) = &mut log.active {
        persist_tail(active, &log.tail, deletion_reserve(log.table.ledgers.len()))?;
    } else {
        let slot = log.unused_slots.pop().unwrap_or(log.next_slot);
        log.next_slot = log.next_slot.max(slot + 1);
        let segment = files.allocate(slot, options.segment_bytes)?;
        let generation = next_generation(log.last_generation)?;
        log.active = Some(activate_segment(segment, generation, options.segment_bytes, &log.table)?);
    }

    // The checkpoint is durable now, so no other version of the archive can come back.
    remove_other_versions(files, &log.archive, &log.archive_files);
    remove_orphaned_indexes(&files.directory);

    for _ in 0..=if log.archive.exists() { RESERVED_SEGMENTS } else { 0 } {
        let unused =
            log.unused_slots.last().and_then(|&slot| files.finish_allocation(slot, options.segment_bytes));
        let Some(segment) = unused else { break };
        log.unused_slots.pop();
        log.free_segments.push((0, segment));
    }
    Ok(())
}

/// Removes the files of jobs that were not installed, and of versions that were replaced just before a crash.
fn remove_other_versions<D: Directory>(files: &SegmentFiles<D>, current: &Archive, found: &[Segment]) {
    let needed: HashSet<_> = current.files().map(|file| file.id()).collect();
    for file in found.iter().filter(|file| !needed.contains(&file.id())) {
        files.remove(file);
    }
}

/// Removes the indexes whose removal a power loss has undone, while that of their segments has lasted.
fn remove_orphaned_indexes(directory: &impl Directory) {
    // After an error, the next open tries again.
    let names: BTreeSet<_> = directory.list().unwrap_or_default().into_iter().collect();
    for name in &names {
        if segment::parse_index_name(name).is_some_and(|slot| !names.contains(&FileKind::Log.name(slot))) {
            drop(directory.remove(name));
        }
    }
}

/// Makes the recovered log durable and ensures that only zeros follow its end.
///
/// The tail is rewritten rather than just synced: after a failed sync the kernel may treat its pages as
/// clean, and another sync would skip them. For the same reason, the zeros are written even if the range
/// already reads as zeros. Zeroing is unnecessary only after a shutdown marker, so that marker is replaced
/// before anything is appended.
///
/// Damage is distinguished from a torn write only by a later record, which may be the shutdown marker or lie
/// in the range to be zeroed. If the segment has damage, a new sync marker is therefore written first,
/// provided that it leaves `reserve` bytes free.
fn persist_tail<F: StoreFile>(
    active: &mut ActiveSegment<F>,
    tail: &UnsyncedTail,
    reserve: usize,
) -> io::Result<()> {
    let file = &*active.file;
    segment::write_header(file, active.generation, active.size)?;
    rewrite_records(active, tail)?;
    let marker_fits = active.write_offset as usize + record::encoded_len(0) + reserve <= active.size as usize;
    if tail.has_damage && marker_fits {
        file.sync()?;
        let mut marker = Vec::new();
        Record::sync_marker(active.generation, active.write_offset, MARKER_OPEN).encode(&mut marker);
        file.write_at(active.write_offset.into(), &marker)?;
        file.sync()?;
        active.write_offset += u32::try_from(marker.len()).expect("segment offsets fit in u32");
        write_zeros(file, active.write_offset..active.size)?;
    } else if let Some(offset) = tail.shutdown_marker {
        let mut marker = Vec::new();
        Record::sync_marker(active.generation, offset, MARKER_OPEN).encode(&mut marker);
        file.write_at(offset.into(), &marker)?;
    } else {
        write_zeros(file, active.write_offset..active.size)?;
    }
    file.sync()?;
    active.synced_offset = active.write_offset;

    // Recovery has read the whole file, and small writes follow.
    file.drop_cache();
    Ok(())
}

/// Writes the records of `tail` again, in their places.
///
/// Each is verified again, because after a failed sync the kernel can drop the pages that recovery has read.
fn rewrite_records<F: StoreFile>(active: &ActiveSegment<F>, tail: &UnsyncedTail) -> io::Result<()> {
    let mut start = tail.start_offset as usize;
    let end = active.write_offset as usize;
    let mut reader = RecordReader::new(&*active.file, active.generation, active.write_offset);
    let mut buffer = Vec::new();

    while start < end {
        let offset = start + buffer.len();
        let size = match reader.decode(offset)? {
            Ok((_, size)) => size,
            // The tail can begin within the damaged records of a deleted ledger.
            Err(_) if tail.has_damage => record::ALIGN,
            Err(_) => {
                return Err(io::Error::other(
                    "the log has changed during its recovery; open the store again",
                ));
            }
        };
        buffer.extend_from_slice(&reader.bytes(offset, size)?[..size.min(end - offset)]);

        if buffer.len() >= WINDOW_BYTES || start + buffer.len() >= end {
            active.file.write_at(start as u64, &buffer)?;
            start += buffer.len();
            buffer.clear();
        }
    }
    Ok(())
}
