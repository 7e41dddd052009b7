//! Replaying the records of the newest segment onto its snapshot.
//!
//! A record is known to be synced if the head or the watermark says so, or if another record follows it. An unreadable
//! record leaves a *gap* if it is synced, or if erased records may follow it. Any other is a torn write, and is cut
//! off. An erased record leaves no trace, so a missing end mark is reported as a cut too.
//!
//! After a gap, a log is whole only if its next record refers to its last one before the gap.

use std::io;

use bytes::Bytes;
use folio_sync::Arc;

use super::scanner::Scanner;
use crate::log::contents::{Contents, Place};
use crate::log::format::head::Head;
use crate::log::format::record::{Header, Section, decode_sections};
use crate::log::format::segment::SNAPSHOT_OFFSET;
use crate::log::format::snapshot::Snapshot;
use crate::log::format::{file_name, page_end, to_usize};
use crate::log::loss::{Cause, Loss};
use crate::log::operation::{Kind, Operation, Payloads};
use crate::log::report::Recovery;
use crate::log::writer::ActiveSegment;
use crate::storage::Cut;
use crate::storage::layer::StoreFile;

pub(super) struct Replay<'a> {
    active: &'a mut ActiveSegment,
    snapshot: &'a mut Snapshot,
    scanner: Scanner,
    /// The offset up to which the head or the watermark says that the segment is synced, or 0.
    synced: u64,
    has_intact_watermark: bool,
    is_closed: bool,
    last_gap: Option<Loss>,
    /// The offset of the last record that was applied.
    last_record: u64,
}

struct Commit {
    header: Header,
    sections: Vec<Section>,
}

impl<'a> Replay<'a> {
    /// Prepares a replay. `head` is `None` unless it names this segment.
    pub(super) fn new(
        active: &'a mut ActiveSegment,
        snapshot: &'a mut Snapshot,
        head: Option<Head>,
    ) -> io::Result<Self> {
        let mut scanner = Scanner::new(active.file(), &active.used.segment);
        let watermark = match active.watermark_position {
            Some(position) => scanner.watermark(position)?,
            None => None,
        };

        Ok(Self {
            scanner,
            active,
            snapshot,
            synced: head.map(|head| head.synced).max(watermark).unwrap_or(0),
            has_intact_watermark: watermark.is_some(),
            // Damage can bring back the head of an earlier close.
            is_closed: head.is_some_and(|head| head.is_closed && watermark < Some(head.synced)),
            last_gap: None,
            last_record: SNAPSHOT_OFFSET,
        })
    }

    /// Applies all records, and makes the last one durable. `later_loss` concerns changes after them.
    pub(super) fn run(mut self, later_loss: Option<Loss>, report: &mut Recovery) -> io::Result<()> {
        let torn = self.apply_records()?;
        let end = self.active.end;
        let lacks_mark = self.active.has_room_for_record() && !self.scanner.has_end_mark(end)?;

        // A file that has lost its end may have had more records, unless the store was closed before them.
        let is_short = self.active.file().size()? < self.active.used.segment.size;
        let may_have_had_more =
            !self.is_closed && (is_short || (lacks_mark && self.may_hide_records(end)?));
        if end < self.synced || may_have_had_more {
            self.last_gap = Some(self.gap_at(end));
        } else if self.scanner.has_trace(end)? || (lacks_mark && !self.is_closed) {
            report.cut = Some(Cut::new(file_name(self.active.used.segment.number), end, 0));
            report.cut_logs =
                torn.into_iter().flat_map(|torn| torn.sections).map(|section| section.name).collect();
        }

        self.snapshot.logs.retain(|_, contents| contents.is_stored());
        for contents in self.snapshot.logs.values_mut() {
            let gap = self.last_gap.filter(|gap| contents.last_record < Some(gap.offset));
            contents.loss = later_loss.or(gap).or(contents.loss);
        }
        let loss = later_loss.or(self.last_gap);
        self.snapshot.loss = loss.or(self.snapshot.loss);
        self.active.is_retired = loss.is_some() || is_short;
        self.active.used.is_suspect = self.active.is_retired;

        // The writer renews the end marks even if they look intact, because a failed sync may have left them only in
        // the cache. A damaged store stays as it is, so that its files can be restored.
        self.active.needs_end_marks = !self.active.is_retired && self.active.has_room_for_record();
        self.persist_last_record()
    }

    /// Returns `true` if confirmed records may have followed the unusable one at `end`.
    fn may_hide_records(&mut self, end: u64) -> io::Result<bool> {
        // Format 2 cannot tell, so every torn write would count as damage.
        if self.active.watermark_position.is_none() {
            return Ok(false);
        }
        // The head does not name this segment yet. It thus has no commits, and the write of its snapshot may be torn.
        if self.synced == 0 {
            return Ok(false);
        }

        // A confirmed record that starts in a later page would have raised the watermark.
        Ok(!self.has_intact_watermark || !self.scanner.is_last_before(end, page_end(self.synced))?)
    }

    /// Applies the records up to the end of the segment. Returns the torn one after them, if its summary is intact.
    fn apply_records(&mut self) -> io::Result<Option<Commit>> {
        loop {
            let offset = self.active.end;
            let commit = self.read_commit(offset)?;
            let is_usable = match &commit {
                Some(commit) => self.is_synced(offset, commit.header)? || self.is_intact(offset, commit)?,
                None => false,
            };

            let is_known_end = self.is_closed && offset == self.synced && commit.is_none();
            let next = if is_usable || is_known_end { None } else { self.scanner.find_after(offset)? };
            match (commit, next) {
                (Some(commit), _) if is_usable || next.is_some() => self.apply(offset, commit)?,
                (None, Some(next)) => {
                    self.last_gap = Some(self.gap_at(offset));
                    self.active.end = next;
                }
                (torn, _) => return Ok(torn),
            }
        }
    }

    fn read_commit(&mut self, offset: u64) -> io::Result<Option<Commit>> {
        let summary = self.scanner.summary(offset)?;
        Ok(summary.and_then(|(header, summary)| {
            Some(Commit { header, sections: decode_sections(header, summary)? })
        }))
    }

    fn is_synced(&mut self, offset: u64, header: Header) -> io::Result<bool> {
        Ok(offset < self.synced || self.scanner.has_trace(offset + header.record_bytes())?)
    }

    fn is_intact(&mut self, offset: u64, Commit { header, sections }: &Commit) -> io::Result<bool> {
        let mut stored = self.scanner.bytes(offset + header.payload_start(), header.payload_bytes)?;
        for Operation { payloads, .. } in sections.iter().flat_map(|section| &section.operations) {
            if !payloads.are_intact_in(stored) {
                return Ok(false);
            }
            stored = &stored[to_usize(payloads.total_bytes())..];
        }
        Ok(true)
    }

    fn apply(&mut self, offset: u64, Commit { header, sections }: Commit) -> io::Result<()> {
        let segment = Arc::clone(&self.active.used.segment);
        let mut place =
            Place { segment: &segment, record: offset, payloads: offset + header.payload_start() };
        let missed = self.last_gap.unwrap_or(self.gap_at(offset));

        for Section { name, previous, operations } in sections {
            let contents = self.snapshot.logs.entry(name).or_default();
            if previous.is_none() {
                *contents = Contents::default();
            } else if previous != contents.last_record {
                contents.loss = Some(missed);
            }

            for mut operation in operations {
                contents.last_record = Some(offset);
                if operation.kind == Kind::SetValue && !load_value(&mut self.scanner, &mut operation, &place)?
                {
                    let loss = Loss { cause: Cause::Value, number: segment.number, offset: place.payloads };
                    contents.loss.get_or_insert(loss);
                } else if can_apply(contents, &operation) {
                    contents.apply(&operation, &place);
                } else if !has_missed_changes(contents) {
                    contents.loss = Some(missed);
                }

                place.payloads += operation.payloads.total_bytes();
                self.active.entry_count += operation.entry_count();
            }
        }

        self.last_record = offset;
        self.active.end = offset + header.record_bytes();
        Ok(())
    }

    fn persist_last_record(&mut self) -> io::Result<()> {
        let header = self.scanner.header(self.last_record)?.ok_or_else(changed_during_recovery)?;
        let is_synced = self.is_synced(self.last_record, header)?
            || self.last_gap.is_some_and(|gap| gap.offset > self.last_record);

        if !is_synced {
            self.rewrite_last_record()?;
            if self.last_record == SNAPSHOT_OFFSET {
                // The checksum of a snapshot does not cover the watermark, which may thus be missing.
                self.active.write_watermark(0)?;
            }
            self.active.file().sync()?;
        }

        // Reading ahead has cached the rest in large units, which would slow down small syncs.
        self.active.file().drop_cached_range(self.active.end..self.active.used.segment.size);
        Ok(())
    }

    /// Writes the last record again. After a failed sync, its pages can count as clean although the disk lacks them.
    fn rewrite_last_record(&mut self) -> io::Result<()> {
        let offset = self.last_record;
        let start = if offset == SNAPSHOT_OFFSET { 0 } else { offset };
        let length = self.active.end - start;

        // The kernel can also drop such pages at any time, so verify the very bytes that are written.
        self.scanner.bytes(start, length)?;
        let is_intact = if offset == SNAPSHOT_OFFSET {
            self.scanner.summary(offset)?.is_some()
        } else {
            let commit = self.read_commit(offset)?.ok_or_else(changed_during_recovery)?;
            self.is_intact(offset, &commit)?
        };
        if !is_intact {
            return Err(changed_during_recovery());
        }
        self.active.file().write_at(start, self.scanner.bytes(start, length)?)
    }

    fn gap_at(&self, offset: u64) -> Loss {
        Loss { cause: Cause::Records, number: self.active.used.segment.number, offset }
    }
}

fn changed_during_recovery() -> io::Error {
    io::Error::other("a file has changed during its recovery; open the store again")
}

/// Reads the value of `operation`. Returns `false` if it is damaged.
fn load_value(scanner: &mut Scanner, operation: &mut Operation, place: &Place<'_>) -> io::Result<bool> {
    let stored = scanner.bytes(place.payloads, operation.payloads.total_bytes())?;
    let digests = operation.payloads.digests.clone();
    operation.payloads = Arc::new(Payloads { bytes: Bytes::copy_from_slice(stored), digests });
    Ok(operation.payloads.are_intact_in(stored))
}

fn has_missed_changes(contents: &Contents) -> bool {
    contents.loss.is_some_and(|loss| loss.cause != Cause::Value)
}

/// Returns `false` for entries that may not belong with the log's others.
///
/// Truncations and values hold even after missed changes, so a salvage gets the newest vote that is intact.
fn can_apply(contents: &Contents, operation: &Operation) -> bool {
    let entries = operation.entry_indexes();
    let fits = match operation.kind {
        Kind::Append => entries.start == contents.indexes.end,
        Kind::Move => contents.indexes.start <= entries.start && entries.end <= contents.indexes.end,
        Kind::TruncateFront | Kind::TruncateBack | Kind::SetValue | Kind::Delete => return true,
    };
    fits && !entries.is_empty() && !has_missed_changes(contents)
}
