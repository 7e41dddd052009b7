//! The map from a log's indexes to the segments that hold its entries.
//!
//! Only the entries of the newest segment have their locations in memory. Memory therefore grows with the number of
//! segments that a log is in, and not with its entries.

use std::collections::VecDeque;
use std::ops::Range;

use folio_sync::Arc;

use super::format::segment::{Location, ROW_BYTES, Segment};
use super::format::to_usize;
use super::operation::Operation;

#[derive(Clone)]
pub(crate) enum Locations {
    Memory(VecDeque<Location>),
    /// Consecutive rows in the table of a sealed segment.
    Table {
        offset: u64,
        /// `false` after a truncation, while the span's payload bytes still include the removed entries.
        is_measured: bool,
    },
}

/// Consecutive entries of a log in one segment. Its weight counts towards the segment's live bytes.
pub(crate) struct Span {
    pub(crate) segment: Arc<Segment>,
    pub(crate) indexes: Range<u64>,
    pub(crate) payload_bytes: u64,
    pub(crate) locations: Locations,
}

impl Span {
    pub(crate) fn new(
        segment: &Arc<Segment>,
        indexes: Range<u64>,
        payload_bytes: u64,
        locations: Locations,
    ) -> Self {
        let span = Self { segment: Arc::clone(segment), indexes, payload_bytes, locations };
        segment.reweigh(0, span.weight());
        span
    }

    /// Returns the span of an operation whose entries are stored at `offset`.
    pub(crate) fn of(operation: &Operation, segment: &Arc<Segment>, offset: u64) -> Self {
        let locations = Locations::Memory(operation.payloads.locations(offset).collect());
        Self::new(segment, operation.entry_indexes(), operation.payloads.total_bytes(), locations)
    }

    pub(crate) fn count(&self) -> u64 {
        self.indexes.end - self.indexes.start
    }

    /// Returns the space that the entries take in a packed segment.
    pub(crate) fn weight(&self) -> u64 {
        self.payload_bytes + self.count() * ROW_BYTES
    }

    pub(crate) fn is_measured(&self) -> bool {
        !matches!(self.locations, Locations::Table { is_measured: false, .. })
    }

    /// Corrects the payload bytes after a truncation.
    pub(crate) fn set_measured(&mut self, payload_bytes: u64) {
        self.resize(self.indexes.clone(), payload_bytes.min(self.payload_bytes));
        if let Locations::Table { is_measured, .. } = &mut self.locations {
            *is_measured = true;
        }
    }

    fn resize(&mut self, indexes: Range<u64>, payload_bytes: u64) {
        let before = self.weight();
        self.indexes = indexes;
        self.payload_bytes = payload_bytes;
        self.segment.reweigh(before, self.weight());
    }

    /// Adds the entries of the `next` span, if both are in the newest segment or have consecutive rows.
    fn try_join(&mut self, next: &mut Self) -> bool {
        let table_bytes = self.count() * ROW_BYTES;
        match (&mut self.locations, &mut next.locations) {
            (Locations::Memory(earlier), Locations::Memory(later)) => earlier.append(later),
            (
                Locations::Table { offset, is_measured },
                Locations::Table { offset: next_offset, is_measured: is_next_measured },
            ) if Arc::ptr_eq(&self.segment, &next.segment) && *offset + table_bytes == *next_offset => {
                *is_measured &= *is_next_measured;
            }
            _ => return false,
        }

        self.resize(self.indexes.start..next.indexes.end, self.payload_bytes + next.payload_bytes);
        true
    }

    /// Removes the entries outside `retained`, which must overlap the span.
    fn retain(&mut self, retained: &Range<u64>) {
        let indexes = self.indexes.start.max(retained.start)..self.indexes.end.min(retained.end);
        if indexes == self.indexes {
            return;
        }

        let skipped = indexes.start - self.indexes.start;
        let mut payload_bytes = self.payload_bytes;
        match &mut self.locations {
            Locations::Memory(locations) => {
                let length = |location: Location| u64::from(location.length);
                payload_bytes -= locations.drain(..to_usize(skipped)).map(length).sum::<u64>();
                payload_bytes -=
                    locations.drain(to_usize(indexes.end - indexes.start)..).map(length).sum::<u64>();
            }
            Locations::Table { offset, is_measured } => {
                *offset += skipped * ROW_BYTES;
                *is_measured = false;
            }
        }
        self.resize(indexes, payload_bytes);
    }
}

impl Drop for Span {
    fn drop(&mut self) {
        self.segment.reweigh(self.weight(), 0);
    }
}

/// The spans of a log in order. They have no gaps, and none is empty.
#[derive(Default)]
pub(crate) struct Spans(VecDeque<Span>);

impl Spans {
    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = &Span> {
        self.0.iter()
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Span> {
        self.0.iter_mut()
    }

    /// Returns the spans from the one with `index` on.
    pub(crate) fn starting_at(&self, index: u64) -> impl Iterator<Item = &Span> {
        self.0.range(self.position(index)..)
    }

    /// Adds the entries of an append, which are stored at `offset` in the newest segment.
    pub(crate) fn append(&mut self, operation: &Operation, segment: &Arc<Segment>, offset: u64) {
        if let Some(last) = self.0.back_mut()
            && let Locations::Memory(locations) = &mut last.locations
        {
            locations.extend(operation.payloads.locations(offset));
            let indexes = last.indexes.start..operation.entry_indexes().end;
            last.resize(indexes, last.payload_bytes + operation.payloads.total_bytes());
        } else {
            self.push(Span::of(operation, segment, offset));
        }
    }

    pub(crate) fn push(&mut self, span: Span) {
        // Many logs never have a second span.
        if self.0.is_empty() {
            self.0.reserve_exact(1);
        }
        self.insert(self.0.len(), span);
    }

    /// Removes the entries outside `retained`.
    pub(crate) fn retain(&mut self, retained: &Range<u64>) {
        if retained.is_empty() {
            self.0 = VecDeque::new();
        }
        self.0.drain(..self.position(retained.start));
        self.0.truncate(self.0.partition_point(|span| span.indexes.start < retained.end));

        if let Some(first) = self.0.front_mut() {
            first.retain(retained);
        }
        if let Some(last) = self.0.back_mut() {
            last.retain(retained);
        }
    }

    /// Points existing entries to their copies in `span`.
    pub(crate) fn replace(&mut self, span: Span) {
        let start = self.split(span.indexes.start);
        let end = self.split(span.indexes.end);
        self.0.drain(start..end);
        self.insert(start, span);
    }

    /// Points what remains of a sealed span to its copy in `target`, whose rows start at `first_row`.
    ///
    /// The span had these `indexes` in the segment `source`. Truncations may have shortened or removed it since.
    pub(crate) fn relocate(
        &mut self,
        source: &Arc<Segment>,
        indexes: &Range<u64>,
        target: &Arc<Segment>,
        first_row: u64,
    ) {
        let position = self.position(indexes.start);
        let remains = |span: &&Span| Arc::ptr_eq(&span.segment, source) && span.indexes.start < indexes.end;
        let Some(span) = self.0.get(position).filter(remains) else { return };

        let offset = first_row + (span.indexes.start - indexes.start) * ROW_BYTES;
        let locations = Locations::Table { offset, is_measured: span.is_measured() };
        let copy = Span::new(target, span.indexes.clone(), span.payload_bytes, locations);
        self.0.remove(position);
        self.insert(position, copy);
    }

    fn position(&self, index: u64) -> usize {
        self.0.partition_point(|span| span.indexes.end <= index)
    }

    /// Makes a span start at `index`, unless that is the end of the log, and returns its position.
    fn split(&mut self, index: u64) -> usize {
        let position = self.position(index);
        let Some(front) = self.0.get_mut(position).filter(|span| span.indexes.start < index) else {
            return position;
        };

        let mut back =
            Span::new(&front.segment, front.indexes.clone(), front.payload_bytes, front.locations.clone());
        front.retain(&(0..index));
        back.retain(&(index..u64::MAX));
        self.0.insert(position + 1, back);
        position + 1
    }

    /// Inserts a span, or extends the one before it if their locations can be joined.
    fn insert(&mut self, position: usize, mut span: Span) {
        let is_joined = position.checked_sub(1).is_some_and(|before| self.0[before].try_join(&mut span));
        if !is_joined {
            self.0.insert(position, span);
        }
    }
}
