//! Compaction: moving the live entries of sparse segments to the active one.
//!
//! Logs share segments, so one that is rarely truncated would otherwise retain the removed entries of all others.

use std::ops::Range;

use folio_sync::Arc;

use super::Writer;
use super::space::Demand;
use crate::log::TARGET;
use crate::log::change::Edit;
use crate::log::fetch::Fetch;
use crate::log::format::segment::Segment;
use crate::log::format::snapshot::UsedSegment;
use crate::log::format::to_usize;
use crate::log::operation::{Kind, Payloads};
use crate::log::registry::SharedLog;
use crate::log::spans::{STORED_ENTRY_OVERHEAD, Span, Spans};
use crate::storage::StoreError;

/// The size up to which moves share a commit.
const MAX_COMMIT_BYTES: u64 = 1 << 20;
/// The weight up to which a moved span takes its neighbours along.
const MAX_MERGED_BYTES: u64 = 32 << 10;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Urgency {
    Routine,
    FullDisk,
}

impl Urgency {
    /// Returns `true` if the space that compacting `segment` frees is worth the writes.
    pub(super) fn is_sparse(self, segment: &Segment) -> bool {
        match self {
            Self::Routine => segment.live_bytes() < segment.size / 2,
            Self::FullDisk => segment.live_bytes() < segment.size / 8 * 7,
        }
    }
}

#[derive(Default)]
pub(super) struct Compaction {
    /// The salt of the segment that is being emptied.
    source: u64,
    /// The logs that may still have entries in that segment, in the reverse order of their names.
    logs: Vec<Arc<SharedLog>>,
    /// Set if nothing can be freed on a full disk until more entries are removed.
    pub(super) is_stuck: bool,
    /// Whether a read of the source has failed that may succeed later.
    has_failed_read: bool,
}

impl Writer {
    /// Returns `true` if the sealed segments take more than twice their live bytes.
    pub(super) fn is_compaction_due(&self) -> bool {
        let size: u64 = self.sealed.iter().map(|used| used.segment.size).sum();
        let live_bytes: u64 = self.sealed.iter().map(|used| used.segment.live_bytes()).sum();

        // The oldest segment of a log that is truncated in order becomes free by itself.
        size > 2 * (live_bytes + self.desired_segment_bytes(Demand::NOTHING))
    }

    /// Moves about `max_bytes` of entries. Returns `true` if more should be moved.
    pub(super) fn compact(&mut self, max_bytes: u64) -> Result<bool, StoreError> {
        let mut moved_bytes = 0;
        while moved_bytes < max_bytes {
            if self.compaction.logs.is_empty()
                && !(self.is_compaction_due() && self.select_source(Urgency::Routine))
            {
                return Ok(false);
            }

            // Each step takes a sync, however little it moves.
            moved_bytes += self.move_entries(Urgency::Routine)?.max(MAX_COMMIT_BYTES / 16);
        }
        Ok(true)
    }

    /// Empties a sparse segment for a commit that has found the disk full. Returns `false` if there is none.
    pub(super) fn compact_one_segment(&mut self) -> Result<bool, StoreError> {
        if !self.select_source(Urgency::FullDisk) {
            return Ok(false);
        }
        while !self.compaction.logs.is_empty() {
            self.move_entries(Urgency::FullDisk)?;
        }
        Ok(true)
    }

    /// Makes the segments candidates again, after something that kept entries from moving may have passed.
    pub(super) fn reconsider_segments(&mut self) {
        for (name, log) in std::mem::take(&mut self.unmeasurable) {
            // The log may have been deleted since, and a new one may have its name.
            self.truncated.entry(name).or_insert(log);
        }
        for used in &mut self.sealed {
            used.settled_bytes = 0;
        }
        self.compaction.is_stuck = false;
    }

    /// Starts on the sparsest segment. Returns `false` if none is worth it.
    fn select_source(&mut self, urgency: Urgency) -> bool {
        let is_candidate = |UsedSegment { segment, settled_bytes, .. }: &&UsedSegment| {
            urgency.is_sparse(segment) && ![0, *settled_bytes].contains(&segment.live_bytes())
        };
        let candidates = self.sealed.iter().filter(is_candidate).map(|used| &used.segment);
        let Some(source) = candidates.min_by_key(|segment| segment.live_bytes() * 1024 / segment.size) else {
            return false;
        };

        self.compaction.source = source.salt;
        self.compaction.logs = self.registry.all();
        self.compaction.logs.reverse();
        true
    }

    /// Makes one commit of the source's entries, and returns their weight.
    fn move_entries(&mut self, urgency: Urgency) -> Result<u64, StoreError> {
        let moved = self.read_moves(urgency).and_then(|edits| self.commit_moves(&edits));
        let weight = moved.inspect_err(|_| self.compaction.logs.clear())?;
        self.release_unused_segments();

        // Whatever remains is damaged or unreadable, and must not hold up the other segments.
        if self.compaction.logs.is_empty()
            && let Some(source) =
                self.sealed.iter_mut().find(|used| used.segment.salt == self.compaction.source)
        {
            source.settled_bytes = source.segment.live_bytes();
            if std::mem::take(&mut self.compaction.has_failed_read) {
                self.schedule.note_failed_read();
            }
        }
        Ok(weight)
    }

    fn commit_moves(&mut self, edits: &[Edit]) -> Result<u64, StoreError> {
        if !edits.is_empty() {
            self.active.ensure_end_marks()?;
            self.try_commit(&edits.iter().collect::<Vec<_>>(), None)?;
        }

        // A segment of only moves is as dense as compaction can make it. `roll` resets this for the others.
        let weight = edits.iter().map(|edit| stored_weight(&edit.operation.payloads)).sum();
        self.active.used.settled_bytes += weight;
        Ok(weight)
    }

    /// Reads the next entries of the source.
    fn read_moves(&mut self, urgency: Urgency) -> Result<Vec<Edit>, StoreError> {
        let mut budget = (self.max_group_bytes() as u64 / 2).clamp(1, MAX_COMMIT_BYTES);
        let mut edits = Vec::new();
        let mut next_index = 0;

        while budget > 0
            && let Some(log) = self.compaction.logs.last()
        {
            let fetch = plan_move(log, self.compaction.source, next_index, budget, urgency);
            let entries = match fetch.map(|fetch| fetch.finish(&self.files)) {
                Some(Ok(collector)) => collector.entries,
                Some(Err(error @ StoreError::TooManyFiles)) => return Err(error),
                finished => {
                    if let Some(Err(error)) = finished {
                        tracing::warn!(target: TARGET, %error, "cannot move entries to free their file");
                        self.compaction.has_failed_read |= error.is_retryable();
                    }
                    self.compaction.logs.pop();
                    next_index = 0;
                    continue;
                }
            };

            let payloads = Payloads::copy_of(entries.iter().map(|entry| &entry.payload));
            budget = budget.saturating_sub(stored_weight(&payloads) + 2 * log.name.len() as u64);
            next_index = entries[0].index + payloads.count();
            edits.push(Edit::new(log, Kind::Move, Some(entries[0].index), payloads));
        }
        Ok(edits)
    }
}

fn stored_weight(payloads: &Payloads) -> u64 {
    payloads.bytes.len() as u64 + payloads.count() * STORED_ENTRY_OVERHEAD
}

/// Plans to read the log's first entries from `next_index` on that are in the segment with the salt `source`.
fn plan_move(log: &SharedLog, source: u64, next_index: u64, budget: u64, urgency: Urgency) -> Option<Fetch> {
    let contents = &log.state.lock().contents;
    if contents.damage(&log.name).is_some() {
        return None;
    }

    let span = contents.spans.starting_at(next_index).find(|span| span.segment.salt == source)?;
    let range = match urgency {
        Urgency::Routine => with_neighbours(&contents.spans, span, budget.min(MAX_MERGED_BYTES)),
        Urgency::FullDisk => span.indexes.clone(),
    };

    let start = range.start.max(next_index);
    let end = range.end.min(start.saturating_add(1 + budget / STORED_ENTRY_OVERHEAD));
    Some(Fetch::new(&log.name, &contents.spans, &(start..end), to_usize(budget)))
}

/// Extends the indexes of `span` by those of neighbours of a similar weight, up to `max_weight` in all.
///
/// A slow log has a span for each entry. Joining them bounds its memory, and moves each entry only a few times.
fn with_neighbours(spans: &Spans, span: &Span, max_weight: u64) -> Range<u64> {
    let mut weight = span.weight();
    let mut joins = |neighbour: &&Span| {
        let fits = neighbour.weight() <= 2 * weight && weight + neighbour.weight() <= max_weight;
        if fits {
            weight += neighbour.weight();
        }
        fits
    };

    let last = spans.starting_at(span.indexes.end).take_while(&mut joins).last().unwrap_or(span);
    let first = spans.before(span.indexes.start).take_while(&mut joins).last().unwrap_or(span);
    first.indexes.start..last.indexes.end
}
