//! Scanning one run for a ledger's entries, with read-ahead for sequential readers.

use std::collections::VecDeque;
use std::io;

use bytes::Bytes;
use folio_sync::{Arc, Mutex};

use super::files::read_failed;
use super::locations::Located;
use super::pack;
use super::record::{Flaw, Record};
use super::replay::damage;
use super::segment::{Segment, find};
use crate::position::Position;
use crate::storage::error::{Damage, StoreError};
use crate::storage::log::ReadLimits;

/// The size of the first file read. It doubles while reading stays sequential. A larger record is read whole.
const MIN_WINDOW: usize = 8 << 10;
const MAX_WINDOW: usize = 1 << 20;
/// The number of sequential readers whose windows are kept between reads.
const MAX_READERS: usize = 32;

/// Buffered bytes of a segment, and the scan position in them.
#[derive(Default)]
pub(super) struct Window {
    /// The segment offset of `bytes`.
    offset: u32,
    bytes: Vec<u8>,
    /// The start of the next record in `bytes`.
    position: usize,
}

impl Window {
    /// Advances to a record boundary. Skipping past the buffer also resets the read size.
    fn skip_to(&mut self, offset: u32) {
        let position = offset.saturating_sub(self.offset) as usize;
        if position > self.bytes.len() {
            (self.offset, self.position) = (offset, 0);
            self.bytes.clear();
        } else {
            self.position = self.position.max(position);
        }
    }
}

/// A segment's generation, and the entry at which a reader stopped in it.
type Resume = (u64, Position);

/// The windows of recent reads, oldest first.
///
/// A window holds only published records of one generation. Those never change, so it is never stale.
#[derive(Default)]
pub(super) struct ReadAhead(Mutex<VecDeque<(Resume, Window)>>);

impl ReadAhead {
    /// Takes the window of the read that stopped at `resume`, or returns an empty one.
    pub(super) fn take(&self, resume: Resume) -> Window {
        let mut windows = self.0.lock();
        let found = windows.iter().rposition(|(key, _)| *key == resume);
        found.and_then(|at| windows.remove(at)).map(|(_, window)| window).unwrap_or_default()
    }

    pub(super) fn put(&self, resume: Resume, window: Window) {
        if window.bytes.capacity() > MAX_WINDOW {
            return;
        }
        let mut windows = self.0.lock();
        if windows.len() == MAX_READERS {
            windows.pop_front();
        }
        windows.push_back((resume, window));
    }
}

/// The part of a run that one read needs, copied from the index so that no lock is held during I/O.
pub(super) struct Scan {
    pub(super) segment: Arc<Segment>,
    pub(super) generation: u64,
    /// The entry after the run's last.
    pub(super) next: i64,
    start: u32,
    points: Vec<(i64, u32)>,
    end: u32,
}

impl Scan {
    pub(super) fn new(Located { segment, generation, run }: &Located, wanted: &Entries) -> Self {
        Self {
            segment: Arc::clone(segment),
            generation: *generation,
            next: run.next,
            start: run.locate(wanted.next),
            points: run.points_after(wanted.next, wanted.limits.entries),
            end: run.end,
        }
    }

    /// Reads entries until the run ends or `into` is full. `window` is left ready for the next entry.
    pub(super) fn read(
        &self,
        read_at: impl Fn(u64, &mut [u8]) -> io::Result<()>,
        window: &mut Window,
        into: &mut Entries,
    ) -> Result<(), StoreError> {
        let fill = |window: &mut Window, length: usize| {
            window.offset +=
                u32::try_from(std::mem::take(&mut window.position)).expect("a segment is smaller");
            let length = length.min(self.end.saturating_sub(window.offset) as usize);
            window.bytes.reserve_exact(length.saturating_sub(window.bytes.len()));
            window.bytes.resize(length, 0);
            read_at(window.offset.into(), &mut window.bytes)
                .map_err(|error| read_failed(&self.segment.name, &error))
        };
        let mut points = self.points.iter().peekable();
        window.skip_to(self.start);
        while into.next < self.next && !into.full() {
            // Many records of other ledgers may lie before the next entry.
            while let Some(&(_, offset)) = points.next_if(|&&(entry, _)| entry <= into.next) {
                window.skip_to(offset);
            }
            let at = window.offset as usize + window.position;
            match Record::decode(window.bytes.get(window.position..).unwrap_or_default(), self.generation) {
                Ok((record, size)) => {
                    into.take(&record);
                    // The next read continues in a record that was taken only in part.
                    if !into.full() || into.skip(&record).is_none() {
                        window.position += size;
                    }
                }
                Err(Flaw::Short(needed)) if at + needed <= self.end as usize => {
                    fill(window, (window.bytes.len() * 2).clamp(MIN_WINDOW, MAX_WINDOW).max(needed))?;
                }
                // The damaged record may belong to another ledger.
                Err(_) => {
                    fill(window, usize::MAX)?;
                    let found = find(&window.bytes, self.generation, 1, |record| into.skip(record).is_some());
                    window.position = found.ok_or_else(|| {
                        let damage = damage(&self.segment, at as u64, "the checksum is wrong");
                        StoreError::Damaged(Damage { position: Some(into.position()), ..damage })
                    })?;
                }
            }
        }
        Ok(())
    }
}

/// What is read so far.
pub(super) struct Entries {
    ledger: i64,
    pub(super) next: i64,
    limits: ReadLimits,
    bytes: usize,
    pub(super) read: Vec<Bytes>,
}

impl Entries {
    pub(super) fn new(ledger: i64, first: i64, limits: ReadLimits) -> Self {
        Self { ledger, next: first, limits, bytes: 0, read: Vec::new() }
    }

    /// Returns the position of the next entry to read.
    pub(super) fn position(&self) -> Position {
        Position { ledger: self.ledger, entry: self.next }
    }

    /// How many entries of the record are before the next one, if that is in it.
    fn skip(&self, record: &Record<'_>) -> Option<usize> {
        let numbers = record.numbers().filter(|_| record.ledger == self.ledger)?;
        numbers.contains(&self.next).then(|| usize::try_from(self.next - numbers.start).ok())?
    }

    fn take(&mut self, record: &Record<'_>) {
        let Some(skip) = self.skip(record) else { return };
        for entry in pack::entries(record.payload).skip(skip) {
            if self.full() {
                return;
            }
            self.push(entry.len(), || Bytes::copy_from_slice(entry));
        }
    }

    /// Takes as many of these, which are the next ones, as may be.
    pub(super) fn extend(&mut self, entries: &[Bytes]) {
        for entry in entries {
            if self.full() {
                return;
            }
            self.push(entry.len(), || entry.clone());
        }
    }

    /// Takes the next entry, unless it is too large behind others.
    fn push(&mut self, bytes: usize, entry: impl FnOnce() -> Bytes) {
        self.bytes = self.bytes.saturating_add(bytes);
        if self.bytes > self.limits.bytes && !self.read.is_empty() {
            return;
        }
        self.read.push(entry());
        self.next += 1;
    }

    pub(super) fn full(&self) -> bool {
        self.read.len() >= self.limits.entries || self.bytes > self.limits.bytes
    }
}
