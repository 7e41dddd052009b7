//! Recovery: finding the newest segment, replaying it, and deciding which logs are provably whole.

mod newest;
mod replay;
mod scanner;

use std::collections::BTreeMap;
use std::io;

use folio_sync::Arc;

use self::newest::Newest;
use self::replay::Replay;
use super::files::{AnyDirectory, Files};
use super::format::HEAD_FILE;
use super::format::head::{HeadFile, State};
use super::format::segment::{Header, Segment};
use super::format::snapshot::Snapshot;
use super::registry::Registry;
use super::report::Recovery;
use super::writer::{ActiveSegment, FreeFile, FreeFiles, Recovered};
use crate::storage::OpenError;
use crate::storage::layer::{StoreFile, random_id};

struct FoundFile {
    length: u64,
    header: Option<Header>,
}

/// Returns the state of a store that has no files yet.
pub(crate) fn empty(files: &Arc<Files>) -> Recovered {
    Recovered {
        registry: Registry::new(BTreeMap::new(), None),
        active: ActiveSegment::none(),
        sealed: Vec::new(),
        free: FreeFiles::new(files, Vec::new(), 1),
        head: HeadFile::default(),
        store_id: random_id(),
        last_sequence: 0,
        has_unfinished_roll: false,
    }
}

/// Returns the first of the files with these `numbers` that has more than the creation of an empty store writes.
///
/// Skips the files of the store `skipped_id`.
pub(crate) fn find_used_file(
    directory: &AnyDirectory,
    numbers: &[u64],
    skipped_id: Option<u64>,
) -> io::Result<Option<u64>> {
    let files = Files::new(directory.clone(), true);
    for &number in numbers {
        if let Some(header) = Header::read(&files.get(number)?)?
            && header.lineage.is_none_or(|lineage| Some(lineage.store_id) != skipped_id)
            && (header.sequence != 1 || newest::has_commits(&files, number, header)?)
        {
            return Ok(Some(number));
        }
    }
    Ok(None)
}

/// Recovers the store whose files have these `numbers`, and adds any cut to `report`. Damage is not an error.
pub(crate) fn recover(
    files: &Arc<Files>,
    numbers: &[u64],
    report: &mut Recovery,
) -> Result<Recovered, OpenError> {
    let (head_file, head) = HeadFile::read(&files.directory)?;
    report.was_interrupted = report.cut.is_some() || !head.is_some_and(|head| head.state == State::Closed);

    let mut found = BTreeMap::new();
    for &number in numbers {
        let file = files.get(number)?;
        let length = file.size()?;
        files.note_size(number, Some(length));
        found.insert(number, FoundFile { length, header: Header::read(&file)? });

        // A copy of a store can be sparse, and a full disk could then not be truncated.
        if !files.is_read_only {
            file.fill_holes();
        }
    }

    // Each attempt to upgrade a store must choose the same ID, in case the header of an earlier one is hidden.
    let store_id = newest::store_id(&found)?.or(head.map(|head| head.salt)).unwrap_or_else(random_id);
    let last_sequence = newest::last_sequence(&found, head);
    let Newest { mut active, mut snapshot, loss, has_unfinished_roll } = newest::find(files, &found, head)?;
    report.may_lack_unsynced_changes = head.is_some_and(|head| head.state == State::Unsynced);
    if !active.is_retired {
        let number = active.used.segment.number;
        let own_head = head.filter(|head| head.salt == active.used.segment.salt);
        let mut replay = Replay::new(&mut active, &mut snapshot, own_head)?;
        replay.run(loss, report)?;

        // The next open syncs another head before its first commit, so only damage can bring this one back.
        if own_head.is_some_and(|head| head.ends_before(replay.end())) && !head_file.has_damaged_page {
            return Err(newest::mixed_files(number, HEAD_FILE).into());
        }
        if !files.is_read_only {
            replay.persist_records()?;
        }
    }

    // New records could fill a hole exactly, and so bring back the discarded ones after it.
    let has_unfinished_roll = (has_unfinished_roll || report.may_lack_unsynced_changes) && !active.is_retired;
    active.is_retired |= has_unfinished_roll;

    let Snapshot { loss: recorded_loss, mut sealed, logs } = snapshot;

    // The name of a missing file stays unused, so that the file can be restored.
    let named = sealed.iter().map(|used| used.segment.number).chain(head.map(|head| head.number));
    let next_number = named.chain(numbers.iter().copied()).max().unwrap_or(0) + 1;

    found.remove(&active.used.segment.number);
    sealed.retain(|used| used.segment.live_bytes() > 0);
    for used in &mut sealed {
        let Segment { number, salt, size, .. } = *used.segment;
        let is_whole =
            |file: FoundFile| file.length >= size && file.header.is_some_and(|own| own.salt == salt);
        used.is_suspect |= !found.remove(&number).is_some_and(is_whole);
    }

    let free = found.into_iter().map(|(number, file)| FreeFile::found(number, file.length)).collect();
    Ok(Recovered {
        registry: Registry::new(logs, recorded_loss.or(loss)),
        active,
        sealed,
        free: FreeFiles::new(files, free, next_number),
        head: head_file,
        store_id,
        last_sequence,
        has_unfinished_roll,
    })
}
