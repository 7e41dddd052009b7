//! Recovery: finding the newest segment, replaying it, and deciding which logs are provably whole.

mod replay;
mod scanner;

use std::collections::BTreeMap;
use std::io;

use folio_sync::Arc;

use self::replay::Replay;
use self::scanner::Scanner;
use super::files::Files;
use super::format::head::{Head, HeadFile};
use super::format::segment::{Header, SNAPSHOT_OFFSET, Segment};
use super::format::snapshot::{self, Snapshot};
use super::loss::{Cause, Loss};
use super::registry::Registry;
use super::report::Recovery;
use super::writer::{ActiveSegment, FreeFile, FreeFiles, Recovered};
use crate::storage::OpenError;
use crate::storage::layer::StoreFile;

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
        last_sequence: 0,
    }
}

/// Recovers the store whose files have these `numbers`, and adds any cut to `report`. Damage is not an error.
pub(crate) fn recover(
    files: &Arc<Files>,
    numbers: &[u64],
    report: &mut Recovery,
) -> Result<Recovered, OpenError> {
    let (head_file, head) = HeadFile::read(&files.directory)?;
    report.was_interrupted = report.cut.is_some() || !head.is_some_and(|head| head.is_closed);

    let mut found = BTreeMap::new();
    for &number in numbers {
        let file = files.get(number)?;
        found.insert(number, FoundFile { length: file.size()?, header: Header::read(&file)? });

        // A copy of a store can be sparse, and a full disk could then not be truncated.
        file.fill_holes();
    }

    let (mut active, mut snapshot) =
        newest_segment(files, &found)?.unwrap_or_else(|| (ActiveSegment::none(), Snapshot::default()));
    let loss = check_head(head, active.head());
    if !active.is_retired {
        let own_head = head.filter(|head| head.salt == active.head().salt);
        Replay::new(&mut active, &mut snapshot, own_head)?.run(loss, report)?;
    }

    let Snapshot { loss: recorded_loss, mut sealed, logs } = snapshot;
    let headers = found.values().filter_map(|file| file.header);
    let last_sequence = headers.map(|header| header.sequence).chain(head.map(|head| head.sequence)).max();

    // The name of a missing file stays unused, so that the file can be restored.
    let named = sealed.iter().map(|used| used.segment.number).chain(head.map(|head| head.number));
    let next_number = named.chain(numbers.iter().copied()).max().unwrap_or(0) + 1;

    found.remove(&active.head().number);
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
        last_sequence: last_sequence.unwrap_or(0),
    })
}

/// Returns the newest segment with an intact snapshot. Any newer one was still being started, or is damaged.
fn newest_segment(
    files: &Files,
    found: &BTreeMap<u64, FoundFile>,
) -> io::Result<Option<(ActiveSegment, Snapshot)>> {
    let mut headers: Vec<_> =
        found.iter().filter_map(|(&number, file)| Some((number, file.header?))).collect();
    headers.sort_by_key(|(_, header)| header.sequence);

    for (number, Header { sequence, salt, size }) in headers.into_iter().rev() {
        let file = files.get(number)?;
        let segment = Segment::new(number, salt, size);
        if let Some((header, summary)) = Scanner::new(&file, &segment).summary(SNAPSHOT_OFFSET)?
            && let Some(snapshot) = snapshot::decode(summary)
        {
            return Ok(Some((ActiveSegment::new(segment, file, sequence, header), snapshot)));
        }
    }
    Ok(None)
}

/// Returns a loss unless `head` proves that no segment with commits is newer than `newest`.
fn check_head(head: Option<Head>, newest: Head) -> Option<Loss> {
    let Some(head) = head else { return Some(Loss::without_segment(Cause::Head)) };

    let is_newest = head.salt == newest.salt || head.sequence < newest.sequence;
    (!is_newest).then_some(Loss { cause: Cause::NewestSegment, number: head.number, offset: 0 })
}
