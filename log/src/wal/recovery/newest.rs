//! Finding the newest segment, and telling the store's own files from those of another store or another copy.
//!
//! The head names a segment before that takes its first commit. The only newer segments that a crash can leave thus
//! have no commits, and have the named one as their predecessor. They repeat its state, so they are passed over.

use std::collections::BTreeMap;
use std::io;

use super::FoundFile;
use super::scanner::Scanner;
use crate::wal::files::Files;
use crate::wal::format::head::Head;
use crate::wal::format::segment::{Header, Segment};
use crate::wal::format::snapshot::{self, Snapshot};
use crate::wal::format::{HEAD_FILE, file_name};
use crate::wal::loss::{Cause, Loss};
use crate::wal::writer::ActiveSegment;

/// The first format whose segments have a lineage.
const LINEAGE_VERSION: u32 = 4;

/// The segment to replay.
pub(super) struct Newest {
    pub(super) active: ActiveSegment,
    pub(super) snapshot: Snapshot,
    /// Set unless the head proves that no segment with commits is newer.
    pub(super) loss: Option<Loss>,
    /// Whether the last process had begun another segment, but had not made the head name it.
    pub(super) has_unfinished_roll: bool,
}

/// Returns the ID in the headers, if any has one. Fails if they disagree.
pub(super) fn store_id(found: &BTreeMap<u64, FoundFile>) -> io::Result<Option<u64>> {
    let mut ids = found.iter().filter_map(|(&number, file)| Some((number, file.header?.lineage?.store_id)));
    let Some((first, store_id)) = ids.next() else { return Ok(None) };

    match ids.find(|&(_, id)| id != store_id) {
        Some((other, _)) => Err(mixed_files(other, &file_name(first))),
        None => Ok(Some(store_id)),
    }
}

/// Returns the highest sequence number in use. The next roll repeats that of any attempt which the head does not name.
pub(super) fn last_sequence(found: &BTreeMap<u64, FoundFile>, head: Option<Head>) -> u64 {
    let is_attempt = |header: &Header| {
        header.lineage.zip(head).is_some_and(|(lineage, head)| lineage.predecessor == head.salt)
    };
    let headers = found.values().filter_map(|file| file.header).filter(|header| !is_attempt(header));
    headers.map(|header| header.sequence).chain(head.map(|head| head.sequence)).max().unwrap_or(0)
}

/// Returns the segment that `head` names. If that is lost, returns the newest one with an intact snapshot.
pub(super) fn find(
    files: &Files,
    found: &BTreeMap<u64, FoundFile>,
    head: Option<Head>,
) -> io::Result<Newest> {
    let mut headers: Vec<_> =
        found.iter().filter_map(|(&number, file)| Some((number, file.header?))).collect();
    headers.retain(|(_, header)| header.sequence > 0);
    headers.sort_by_key(|(_, header)| (header.sequence, head.is_some_and(|head| head.salt == header.salt)));

    let mut substitute = None;
    for (number, header) in headers.into_iter().rev() {
        let Some(mut newest) = read_start(files, number, header)? else { continue };
        let Some(head) = head else {
            return Ok(Newest { loss: Some(Loss::without_segment(Cause::Head)), ..newest });
        };

        if header.salt == head.salt {
            return Ok(Newest { has_unfinished_roll: substitute.is_some(), ..newest });
        }
        if header.sequence <= head.sequence {
            substitute.get_or_insert(newest);
            break;
        }

        let is_successor = match header.lineage {
            Some(lineage) => lineage.predecessor == head.salt,
            None => head.format < LINEAGE_VERSION,
        };
        if !is_successor || newest.has_commits()? {
            return Err(mixed_files(number, HEAD_FILE));
        }

        // Earlier formats could reuse the named segment's file before the head named the next.
        if header.lineage.is_none() {
            newest.has_unfinished_roll = true;
            return Ok(newest);
        }
        substitute.get_or_insert(newest);
    }

    let loss = match head {
        Some(head) => Loss { cause: Cause::NewestSegment, number: head.number, offset: 0 },
        None => Loss::without_segment(Cause::Head),
    };
    let substitute = substitute.unwrap_or_else(|| Newest::new(ActiveSegment::none(), Snapshot::default()));
    Ok(Newest { loss: Some(loss), ..substitute })
}

impl Newest {
    fn new(active: ActiveSegment, snapshot: Snapshot) -> Self {
        Self { active, snapshot, loss: None, has_unfinished_roll: false }
    }

    /// Returns `true` if a record was begun after the snapshot.
    fn has_commits(&self) -> io::Result<bool> {
        Scanner::new(self.active.file(), &self.active.used.segment).has_trace(self.active.end)
    }
}

/// Returns `true` if a segment has an intact snapshot, and a record was begun after it.
pub(super) fn has_commits(files: &Files, number: u64, header: Header) -> io::Result<bool> {
    read_start(files, number, header)?.map_or(Ok(false), |start| start.has_commits())
}

/// Reads a segment's snapshot. Returns `None` if the segment was still being started, or is damaged.
fn read_start(files: &Files, number: u64, header: Header) -> io::Result<Option<Newest>> {
    let file = files.get(number)?;
    let segment = Segment::new(number, header.salt, header.size);

    let mut scanner = Scanner::new(&file, &segment);
    let Some((record, summary)) = scanner.summary(header.snapshot_offset())? else { return Ok(None) };
    let snapshot = snapshot::decode(header, summary);
    Ok(snapshot.map(|snapshot| Newest::new(ActiveSegment::new(segment, file, header, record), snapshot)))
}

pub(super) fn mixed_files(number: u64, other: &str) -> io::Error {
    io::Error::other(format!(
        "it holds files of two stores, or of two copies of one: {} does not belong with {other}; restore one copy \
         into an empty directory",
        file_name(number)
    ))
}
