//! Opening a store: locked, with its end on disk, and ready to be written.

use std::collections::HashMap;
use std::io;

use folio_sync::{Arc, Mutex};

use super::files::Files;
use super::options::{FileOptions, OpenError, OpenReport};
use super::record::{self, OPENED, Record};
use super::recovery::{Log, Tail, read};
use super::roll::{Active, begin};
use super::scan::ReadAhead;
use super::segment::{self, clear, next_generation};
use super::space::Space;
use super::writer::{Writer, deletions};
use super::{LOCK, Shared, State, snapshot};
use crate::storage::inbox::{Bounds, Inbox};
use crate::storage::layer::{Directory, Hold, Mode, StoreFile};

type Opened<D> = (Arc<Shared<D>>, Option<Writer<D>>, OpenReport);

pub(super) fn open<D: Directory>(directory: D, options: FileOptions) -> Result<Opened<D>, OpenError> {
    let place = directory.place();
    try_open(directory, options).map_err(|error| error.at(place))
}

/// Locks a store's directory. A reader needs no lock if the lock file is missing: a writer would have created it.
pub(super) fn lock<D: Directory>(directory: &D, hold: Hold) -> Result<Option<D::Lock>, OpenError> {
    match directory.lock(LOCK, hold) {
        Ok(lock) => Ok(Some(lock)),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
            Err(OpenError::Locked { path: String::new() })
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound && hold == Hold::Shared => Ok(None),
        Err(error) => Err(error.into()),
    }
}

fn try_open<D: Directory>(directory: D, options: FileOptions) -> Result<Opened<D>, OpenError> {
    let capabilities = options.check()?;
    let hold = if options.read_only { Hold::Shared } else { Hold::Alone };
    let lock = lock(&directory, hold)?;
    let mode = if options.read_only { Mode::Read } else { Mode::Write };
    let files = Files::new(directory, mode, options.max_open_files);
    let Log { table, index, mut active, tail, mut free, mut spare, mut next_slot, newest, report, .. } =
        read(&files)?;
    if !options.read_only {
        if !report.damages.is_empty() {
            return Err(OpenError::Damaged(report.damages));
        }
        if snapshot::size(&table) > options.max_snapshot()
            || deletions(table.ledgers.len()) > options.max_deletions()
        {
            return Err(OpenError::Options("segment_bytes is too small for as many ledgers as there are"));
        }
        if let Some(active) = &mut active {
            settle(active, &tail, deletions(table.ledgers.len()))?;
        } else {
            let slot = spare.pop().unwrap_or(next_slot);
            next_slot = next_slot.max(slot + 1);
            let segment = files.make(slot, options.segment_bytes)?;
            active = Some(begin(segment, next_generation(newest), options.segment_bytes, &table)?);
        }
        if let Some(segment) = spare.last().and_then(|&slot| files.adopt(slot, options.segment_bytes)) {
            spare.pop();
            free.push((0, segment));
        }
    }
    let bounds = Bounds { items: options.max_queued, weight: options.max_queued_bytes };
    let shared = Arc::new(Shared {
        files,
        capabilities,
        inbox: Inbox::new(bounds),
        state: Mutex::new(State { table: table.clone(), index, in_memory: HashMap::new(), failed: None }),
        read_ahead: ReadAhead::default(),
        _lock: lock,
        options,
    });
    let writer = active.filter(|_| !shared.options.read_only).map(|active| {
        let mut writer = Writer::new(Arc::clone(&shared), table, active, Space::new(spare, next_slot));
        // A generation that was begun is never begun again, whatever became of it.
        writer.newest = newest.max(writer.newest);
        for (generation, segment) in free {
            writer.set_free(generation, segment);
        }
        writer
    });
    Ok((shared, writer, report))
}

/// Puts on disk what was found, and has nothing but zeros behind the end.
///
/// What nothing shows to be on disk is written again: after a sync that failed the system takes it for written, and a
/// sync would do nothing. For the same reason the zeros are written whatever is read there. Only behind the mark of a
/// store that was shut there are none to write: so that mark is replaced before anything comes behind it.
///
/// Damage shows by what was written behind it, which may be that mark, or be cleared here: then another mark comes first, unless it takes room that must be left.
fn settle<F: StoreFile>(active: &mut Active<F>, tail: &Tail, left: usize) -> io::Result<()> {
    let file = &*active.file;
    segment::begin(file, active.generation, active.bytes)?;
    file.write_at(tail.from.into(), &tail.bytes)?;
    let is_room = active.offset as usize + record::size(0) + left <= active.bytes as usize;
    if tail.is_flawed && is_room {
        file.sync()?;
        let mut opened = Vec::new();
        Record::mark(active.generation, active.offset, OPENED).encode(&mut opened);
        file.write_at(active.offset.into(), &opened)?;
        file.sync()?;
        active.offset += u32::try_from(opened.len()).expect("a segment is smaller");
        clear(file, active.offset..active.bytes)?;
    } else if let Some(at) = tail.shut {
        let mut opened = Vec::new();
        Record::mark(active.generation, at, OPENED).encode(&mut opened);
        file.write_at(at.into(), &opened)?;
    } else {
        clear(file, active.offset..active.bytes)?;
    }
    file.sync()?;
    active.synced = active.offset;
    Ok(())
}
