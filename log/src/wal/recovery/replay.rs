//! Replaying the records of the newest segment onto its snapshot.
//!
//! A record is known to be synced if the head, the watermark or a later record says so. Any other is verified whole,
//! and the first that fails is cut off with all after it, because a power loss can store unsynced writes in any order.
//! An erased record leaves no trace, so a missing end mark is reported as a cut too.
//!
//! An unreadable record leaves a *gap* instead if it is synced, or if erased records that were synced may follow it.
//!
//! After a gap, a log is whole only if its next record refers to its last one before the gap.

use std::collections::BTreeSet;
use std::io;

use bytes::Bytes;
use folio_sync::Arc;

use super::scanner::Scanner;
use crate::storage::Cut;
use crate::storage::layer::StoreFile;
use crate::wal::contents::{Contents, Place};
use crate::wal::format::head::{Head, State};
use crate::wal::format::record::{ALIGN, Header, Section, decode_sections};
use crate::wal::format::snapshot::Snapshot;
use crate::wal::format::{file_name, page_end, to_usize};
use crate::wal::loss::{Cause, Loss};
use crate::wal::operation::{Kind, Operation, Payloads};
use crate::wal::report::Recovery;
use crate::wal::writer::ActiveSegment;

/// The size up to which unsynced records are written again with one call.
const REWRITE_BYTES: usize = 1 << 20;

pub(super) struct Replay<'a> {
    active: &'a mut ActiveSegment,
    snapshot: &'a mut Snapshot,
    scanner: Scanner,
    /// The offset up to which the head or the watermark says that the segment is synced, or 0.
    synced: u64,
    /// The same offset, raised by what the records so far say.
    proven: u64,
    /// The start of the applied records that are not known to be synced.
    unproven_start: u64,
    /// Whether changes have skipped their sync, so that a power loss can have left holes.
    has_unsynced: bool,
    has_intact_watermark: bool,
    is_closed: bool,
    last_gap: Option<Loss>,
}

struct Commit {
    header: Header,
    sections: Vec<Section>,
}

/// What follows the last record that was applied.
#[derive(Default)]
struct Discarded {
    /// The number of readable records after the first unusable one.
    records: u64,
    logs: BTreeSet<String>,
}

impl Discarded {
    fn add_logs(&mut self, commit: Commit) {
        self.logs.extend(commit.sections.into_iter().map(|section| section.name));
    }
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

        let synced = head.map(|head| head.synced).max(watermark).unwrap_or(0);
        Ok(Self {
            scanner,
            synced,
            proven: synced,
            unproven_start: active.end,
            has_unsynced: head.is_some_and(|head| head.state == State::Unsynced),
            has_intact_watermark: watermark.is_some(),
            // Damage can bring back the head of an earlier close.
            is_closed: head.is_some_and(|head| head.state == State::Closed && watermark < Some(head.synced)),
            last_gap: None,
            active,
            snapshot,
        })
    }

    /// Applies all records. `later_loss` concerns changes after them.
    pub(super) fn run(&mut self, later_loss: Option<Loss>, report: &mut Recovery) -> io::Result<()> {
        let discarded = self.apply_records()?;
        let end = self.active.end;
        let lacks_mark = self.active.has_room_for_record() && !self.scanner.has_end_mark(end)?;

        // A file that has lost its end may have had more records, unless the store was closed before them.
        let is_short = self.active.file().size()? < self.active.used.segment.size;
        let may_have_had_more =
            !self.is_closed && (is_short || (lacks_mark && self.may_hide_records(end)?));
        if end < self.synced || may_have_had_more {
            self.last_gap = Some(self.gap_at(end));
        } else if self.scanner.has_trace(end)? || discarded.records > 0 || (lacks_mark && !self.is_closed) {
            report.cut = Some(Cut::new(file_name(self.active.used.segment.number), end, discarded.records));
            report.cut_logs = discarded.logs.into_iter().collect();
        }
        report.may_lack_unsynced_changes |= self.has_unsynced && !self.is_closed;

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
        self.active.synced = end;
        Ok(())
    }

    /// Returns the offset after the last record that was applied.
    pub(super) fn end(&self) -> u64 {
        self.active.end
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
        // Holes are no sign of damage then, and each sync but the last has raised the watermark.
        if self.has_unsynced {
            return Ok(!self.has_intact_watermark);
        }

        // A confirmed record that starts in a later page would have raised the watermark.
        Ok(!self.has_intact_watermark || !self.scanner.is_last_before(end, page_end(self.synced))?)
    }

    /// Applies the records up to the end of the segment, or up to the first hole after the synced ones.
    fn apply_records(&mut self) -> io::Result<Discarded> {
        loop {
            let offset = self.active.end;
            let commit = match self.read_commit(offset)? {
                Some(commit) if self.is_usable(offset, &commit)? => {
                    self.apply(offset, commit)?;
                    continue;
                }
                None if self.is_closed && offset == self.synced => return Ok(Discarded::default()),
                unusable => unusable,
            };

            let mut discarded = self.search_for_proof(offset)?;
            if offset >= self.proven {
                if let Some(torn) = commit {
                    discarded.add_logs(torn);
                }
                return Ok(discarded);
            }

            if let Some(commit) = commit {
                // The verification of entries reports its damage.
                self.apply(offset, commit)?;
            } else if let Some((next, _)) = self.scanner.find_from(offset + ALIGN)? {
                self.last_gap = Some(self.gap_at(offset));
                self.active.end = next;
                self.unproven_start = next;
            } else {
                return Ok(Discarded::default());
            }
        }
    }

    /// Reads the records after `offset` until one proves that the record there was synced, and returns the others.
    fn search_for_proof(&mut self, offset: u64) -> io::Result<Discarded> {
        let mut discarded = Discarded::default();
        let mut position = offset + ALIGN;

        while offset >= self.proven
            && let Some((later, header)) = self.scanner.find_from(position)?
        {
            self.note_header(later, header);
            if let Some(commit) = self.read_commit(later)? {
                discarded.records += 1;
                discarded.add_logs(commit);
            }
            position = later + header.record_bytes();
        }
        Ok(discarded)
    }

    fn note_header(&mut self, offset: u64, header: Header) {
        self.proven = self.proven.max(offset - header.unsynced_bytes);

        // Damage can bring back a head from before the first such change.
        self.has_unsynced |= header.unsynced_bytes > 0 && offset > self.synced;
    }

    fn read_commit(&mut self, offset: u64) -> io::Result<Option<Commit>> {
        let summary = self.scanner.summary(offset)?;
        Ok(summary.and_then(|(header, summary)| {
            Some(Commit { header, sections: decode_sections(header, summary)? })
        }))
    }

    /// Returns `true` if the record at `offset` is known to be synced, or else is whole.
    fn is_usable(&mut self, offset: u64, commit: &Commit) -> io::Result<bool> {
        self.note_header(offset, commit.header);

        let end = offset + commit.header.record_bytes();
        if offset >= self.proven && self.scanner.follows_sync(end)? {
            self.proven = end;
        }
        Ok(offset < self.proven || self.is_intact(offset, commit)?)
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

        self.active.end = offset + header.record_bytes();
        if offset < self.proven {
            self.unproven_start = self.active.end;
        }
        Ok(())
    }

    /// Makes the applied records durable, because the caller is about to see them.
    pub(super) fn persist_records(&mut self) -> io::Result<()> {
        let ends_at_gap = self.last_gap.is_some_and(|gap| gap.offset == self.active.end);
        if self.unproven_start < self.active.end && !ends_at_gap {
            self.rewrite_unproven_records()?;
            self.active.file().sync()?;
        }

        // Reading ahead has cached the rest in large units, which would slow down small syncs.
        self.active.file().drop_cached_range(self.active.end..self.active.used.segment.size);
        Ok(())
    }

    /// Writes the records again. After a failed sync, their pages can count as clean although the disk lacks them.
    fn rewrite_unproven_records(&mut self) -> io::Result<()> {
        let mut offset = self.unproven_start;
        let mut buffer = Vec::new();

        while offset < self.active.end {
            let header = self.scanner.header(offset)?.ok_or_else(changed_during_recovery)?;

            // The kernel can also drop such pages at any time, so verify the very bytes that are written.
            buffer.extend_from_slice(self.scanner.bytes(offset, header.record_bytes())?);
            let commit = self.read_commit(offset)?.ok_or_else(changed_during_recovery)?;
            if !self.is_intact(offset, &commit)? {
                return Err(changed_during_recovery());
            }

            offset += header.record_bytes();
            if buffer.len() >= REWRITE_BYTES || offset == self.active.end {
                self.active.file().write_at(offset - buffer.len() as u64, &buffer)?;
                buffer.clear();
            }
        }
        Ok(())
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
