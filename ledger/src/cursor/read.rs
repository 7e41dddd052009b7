//! Reads: from the cache or the store, ledger after ledger, told once.

use std::time::Duration;

use bytes::Bytes;
use folio_cache::{ReadEntry, ReadRequest};
use folio_sync::atomic::Ordering;
use folio_sync::timers::TimerId;
use folio_sync::unwind::{self, contained, drop_all};
use folio_sync::{Arc, Job, Mutex};

use super::{CursorCore, ManagedCursor};
use crate::error::ReadError;
use crate::managed::{LedgerCore, LedgerSpan};
use crate::position::{Entry, Position};

/// How much one read brings, and how far it goes. A number is so many entries.
///
/// ```
/// use folio_ledger::ReadBounds;
///
/// let bounds = ReadBounds { max_bytes: 1 << 20, ..100.into() };
/// assert_eq!(bounds.max_entries, 100);
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadBounds {
    /// At most so many entries.
    pub max_entries: usize,
    /// At most so many bytes of payload, unless the first entry alone has more.
    pub max_bytes: u64,
    /// The last position that may be read.
    pub max_position: Position,
}

impl From<usize> for ReadBounds {
    #[inline]
    fn from(max_entries: usize) -> Self {
        Self { max_entries, max_bytes: u64::MAX, max_position: Position::LATEST }
    }
}

/// What bounds a read beside the number of its entries, if anything does.
pub(super) type ExtraBounds = Option<Box<(u64, Position)>>;

impl ReadBounds {
    #[inline]
    pub(super) fn split(self) -> (i64, ExtraBounds) {
        let Self { max_entries, max_bytes, max_position } = self;
        let is_limited = max_bytes != u64::MAX || max_position != Position::LATEST;
        let limits = is_limited.then(|| Box::new((max_bytes, max_position)));
        (i64::try_from(max_entries).unwrap_or(i64::MAX), limits)
    }
}

impl ManagedCursor {
    /// Reads the next entries that are not deleted into `buffer`, whose room is used; there may be fewer than the bounds allow, but none only at the tail, at the bound, or
    /// when the cursor has been moved meanwhile.
    ///
    /// `done` is called once: with the buffer, on this thread or another one, as the ledger's policy is, perhaps before this returns; or with what went
    /// wrong. Its panic ends there. What is not in the cache is read from storage. A read that comes to the end of a ledger goes on with the next on the
    /// ledger's worker, unless it has a time-out.
    ///
    /// Entries count as in flight until they are dropped: a read waits while too many bytes are, and [fails](ReadError::Busy) if it waits too long. Whoever keeps entries and reads on
    /// [detaches](Entry::detach) them.
    pub fn read(
        &self,
        bounds: impl Into<ReadBounds>,
        mut buffer: Vec<Entry>,
        done: impl FnOnce(Result<Vec<Entry>, ReadError>) + Send + 'static,
    ) {
        unwind::clear(&mut buffer);
        let (left, limits) = bounds.into().split();
        start_read(&self.ledger, &self.core, left, limits, buffer, done);
    }
}

/// Begins a read of at most so many entries.
#[inline]
pub(super) fn start_read(
    ledger: &Arc<LedgerCore>,
    core: &Arc<CursorCore>,
    left: i64,
    limits: ExtraBounds,
    buffer: Vec<Entry>,
    done: impl FnOnce(Result<Vec<Entry>, ReadError>) + Send + 'static,
) {
    let (ledger, core) = (Arc::clone(ledger), Arc::clone(core));
    match ledger.read_timeout {
        None => ReadOp {
            ledger,
            core,
            seek_generation: None,
            remaining: left,
            limits,
            buffer,
            callback: DirectCallback(done),
        }
        .read_next(),
        Some(most) => {
            let asker = TimedCallback::new(&ledger, most, done);
            ReadOp { ledger, core, seek_generation: None, remaining: left, limits, buffer, callback: asker }
                .read_next();
        }
    }
}

/// Who hears of a read.
pub(super) trait ReadCompletion: Send + 'static {
    /// Whether a read that comes to the end of a ledger goes on.
    const CROSSES_LEDGERS: bool;

    /// Makes sure that nobody else makes the call; false if it has been made.
    fn claim(&mut self) -> bool;

    /// The call, unless it has been made.
    fn take(self) -> Option<impl FnOnce(Result<Vec<Entry>, ReadError>) + Send + 'static>;
}

pub(super) struct DirectCallback<F>(pub(super) F);

impl<F: FnOnce(Result<Vec<Entry>, ReadError>) + Send + 'static> ReadCompletion for DirectCallback<F> {
    const CROSSES_LEDGERS: bool = true;

    #[inline]
    fn claim(&mut self) -> bool {
        true
    }

    fn take(self) -> Option<impl FnOnce(Result<Vec<Entry>, ReadError>) + Send + 'static> {
        Some(self.0)
    }
}

type ReadCallback = Box<dyn FnOnce(Result<Vec<Entry>, ReadError>) + Send>;

/// Hears of it within some time: the timer or the read, whichever takes the call.
pub(super) struct TimedCallback {
    ledger: Arc<LedgerCore>,
    pending: Arc<Mutex<Option<ReadCallback>>>,
    claimed: Option<ReadCallback>,
    timer: Option<TimerId>,
}

impl TimedCallback {
    pub(super) fn new(
        ledger: &Arc<LedgerCore>,
        most: Duration,
        done: impl FnOnce(Result<Vec<Entry>, ReadError>) + Send + 'static,
    ) -> Self {
        let call: Arc<Mutex<Option<ReadCallback>>> = Arc::new(Mutex::new(Some(Box::new(done))));
        let (late, core) = (Arc::clone(&call), Arc::clone(ledger));
        let job = Job::new(move || {
            let call = late.lock().take();
            if let Some(call) = call {
                core.counters.failed_reads.add(1);
                core.complete_read(Err(ReadError::TimedOut), call);
            }
        });
        let timer = ledger.timers.once(most, job).ok();
        Self { ledger: Arc::clone(ledger), pending: call, claimed: None, timer }
    }
}

impl ReadCompletion for TimedCallback {
    const CROSSES_LEDGERS: bool = false;

    fn claim(&mut self) -> bool {
        self.claimed = self.pending.lock().take();
        if let (Some(timer), true) = (self.timer, self.claimed.is_some()) {
            let _unrun = self.ledger.timers.cancel(timer);
        }
        self.claimed.is_some()
    }

    fn take(mut self) -> Option<impl FnOnce(Result<Vec<Entry>, ReadError>) + Send + 'static> {
        if self.claimed.is_none() {
            self.claim();
        }
        self.claimed
    }
}

/// The ledger that a read is of, as it was when that began.
#[derive(Clone, Copy)]
struct SpanSnapshot {
    ledger: i64,
    base: i64,
    end: i64,
    /// How often the reader had been moved.
    seek_generation: u32,
}

impl SpanSnapshot {
    #[inline]
    fn new(segment: &LedgerSpan, moves: u32) -> Self {
        Self { ledger: segment.ledger, base: segment.base, end: segment.end(), seek_generation: moves }
    }
}

/// A read on its way.
struct ReadOp<A> {
    ledger: Arc<LedgerCore>,
    core: Arc<CursorCore>,
    /// How often the reader had been moved when it began.
    seek_generation: Option<u32>,
    /// How many entries more.
    remaining: i64,
    limits: ExtraBounds,
    buffer: Vec<Entry>,
    callback: A,
}

impl<A: ReadCompletion> ReadOp<A> {
    /// Reads of one ledger.
    #[inline]
    fn read_next(mut self) {
        if let Err(error) = self.ledger.check_readable() {
            return self.fail(error);
        }
        let first = self.core.next_unacked();
        let mut confirmed = self.core.tail.confirmed();
        if let Some(limits) = &self.limits {
            confirmed = confirmed.min(self.ledger.offset_after(limits.1));
        }
        let mut reader = self.core.reader.lock();
        if reader.is_closed {
            drop(reader);
            return self.fail(ReadError::Closed);
        }
        if *self.seek_generation.get_or_insert(reader.seek_generation) != reader.seek_generation {
            drop(reader);
            return self.complete();
        }
        if !reader.span.contains(first) {
            reader.span = self.ledger.span_at(first);
        }
        let place = SpanSnapshot::new(&reader.span, reader.seek_generation);
        let most = if self.limits.is_some() {
            self.estimate_max_entries(&reader.span, confirmed)
        } else {
            self.remaining
        };
        // What was deleted meanwhile may be gone.
        let first = first.max(place.base);
        let spare = std::mem::take(&mut reader.spare_buffer);
        drop(reader);
        let there = confirmed.min(place.end);
        let end = there.min(first.saturating_add(most)).max(first);
        let count = u32::try_from(end - first).unwrap_or(u32::MAX);
        let request = ReadRequest {
            ledger: place.ledger,
            first: first - place.base,
            count,
            last_confirmed: (place.ledger, there - 1 - place.base),
        };
        let ledger = Arc::clone(&self.ledger);
        if self.buffer.is_empty() {
            ledger.entry_cache().read(request, spare, move |result| self.on_read(first, result, place));
        } else {
            // What it has holds a permit that no wait brings back: it ends with that instead.
            let came = move |result| self.on_read(first, result, place);
            ledger.entry_cache().read_without_waiting(request, spare, came);
        }
    }

    /// What was read comes.
    #[inline]
    fn on_read(
        mut self,
        first: i64,
        result: Result<Vec<ReadEntry<Bytes>>, folio_cache::ReadError>,
        place: SpanSnapshot,
    ) {
        let mut read = match result {
            Ok(read) => read,
            // What was deleted meanwhile may have gone: it reads on behind that, unless the cursor has gone itself.
            Err(_) if self.core.next_unacked() > first || self.core.reader.lock().is_closed => {
                return self.read_next();
            }
            Err(error) => return self.fail(error.into()),
        };
        if self.limits.is_some() {
            self.truncate_to_max_bytes(&mut read);
        }
        let count = i64::try_from(read.len()).unwrap_or(0);
        let next = first + count;
        let has_deleted = self.core.ack_state.acked_end() > first;
        if has_deleted && count > 0 && self.core.ack_state.lock().acks.next_unacked(first) >= next {
            return self.skip_acked(read);
        }
        if !self.callback.claim() {
            return drop_all(read);
        }
        self.ledger.entry_cache().mark_read(&read);
        self.ledger.counters.read_entries.add(count.cast_unsigned());
        if has_deleted {
            self.collect_unacked(first, &mut read);
        } else {
            self.buffer.extend(read.drain(..).map(Entry::from));
        }
        self.advance_cursor(next, read, place);
        if A::CROSSES_LEDGERS && next == place.end && 0 < count && count < self.remaining {
            self.remaining -= count;
            return self.schedule_next_ledger();
        }
        let Self { ledger, buffer, callback: asker, .. } = self;
        if let Some(done) = asker.take() {
            ledger.complete_read(Ok(buffer), done);
        }
    }

    /// Goes behind what was read, unless the reader was moved meanwhile.
    #[inline]
    fn advance_cursor(&self, next: i64, read: Vec<ReadEntry<Bytes>>, place: SpanSnapshot) {
        let mut reader = self.core.reader.lock();
        if reader.seek_generation == place.seek_generation {
            // Relaxed: whoever reads next comes after this one.
            self.core.read_offset.store(next, Ordering::Relaxed);
            reader.active.advance_to((place.ledger, next - place.base));
        }
        reader.spare_buffer = read;
    }

    /// Reads on behind entries that were deleted since they were asked for. The place stays: nobody reads what is deleted, and who asked may have given up.
    #[cold]
    fn skip_acked(self, read: Vec<ReadEntry<Bytes>>) {
        self.ledger.entry_cache().mark_read(&read);
        // Its permit first: the next read may wait for one.
        drop_all(read);
        self.read_next();
    }

    /// Takes what is not deleted.
    #[cold]
    fn collect_unacked(&mut self, first: i64, read: &mut Vec<ReadEntry<Bytes>>) {
        let is_left = self.core.ack_state.lock().acks.unacked_mask(first, read.len());
        for (entry, is_left) in read.drain(..).zip(is_left) {
            if is_left {
                self.buffer.push(entry.into());
            } else {
                contained(|| drop(entry));
            }
        }
    }

    /// How many entries there may be for the bytes that are left, by what those of this ledger have on average.
    #[cold]
    fn estimate_max_entries(&self, segment: &LedgerSpan, confirmed: i64) -> i64 {
        let entries = u64::try_from(confirmed.min(segment.end()) - segment.base).unwrap_or(0);
        let average = segment.bytes().checked_div(entries).unwrap_or(0);
        let fits = self
            .remaining_bytes()
            .checked_div(average)
            .map_or(i64::MAX, |fits| i64::try_from(fits).unwrap_or(i64::MAX));
        self.remaining.min(fits.max(1))
    }

    fn remaining_bytes(&self) -> u64 {
        let most = self.limits.as_ref().map_or(u64::MAX, |limits| limits.0);
        most.saturating_sub(self.buffer.iter().map(|entry| entry.payload.len() as u64).sum())
    }

    /// Leaves out what is beyond the bytes that there may be, but for the first entry of all.
    #[cold]
    fn truncate_to_max_bytes(&self, read: &mut Vec<ReadEntry<Bytes>>) {
        let mut left = self.remaining_bytes();
        let fits = read.iter().take_while(|entry| {
            let bytes = entry.value.len() as u64;
            let fits = bytes <= left;
            left = left.saturating_sub(bytes);
            fits
        });
        let fits = fits.count().max(self.buffer.is_empty().into());
        drop_all(read.drain(fits.min(read.len())..));
    }

    /// Goes on with the ledger behind, if something of it is confirmed.
    #[cold]
    fn schedule_next_ledger(self) {
        if self.core.read_offset() >= self.core.tail.confirmed() {
            return self.complete();
        }
        let worker = Arc::clone(&self.ledger.worker);
        let leg = ReadContinuation(Some(self));
        // One that is not taken is dropped, and ends with what there is.
        let _taken = worker.submit(Job::new(move || leg.run()));
    }

    /// Tells what there is.
    #[cold]
    fn complete(self) {
        let Self { ledger, buffer, callback: asker, .. } = self;
        if let Some(done) = asker.take() {
            ledger.complete_read(Ok(buffer), done);
        }
    }

    /// Tells what went wrong, unless something has been read before.
    #[cold]
    fn fail(self, error: ReadError) {
        if !self.buffer.is_empty() {
            return self.complete();
        }
        let Self { ledger, callback: asker, .. } = self;
        if let Some(done) = asker.take() {
            ledger.counters.failed_reads.add(1);
            ledger.complete_read(Err(error), done);
        }
    }
}

/// A read that goes on with the next ledger, or ends with what it has if it is dropped.
struct ReadContinuation<A: ReadCompletion>(Option<ReadOp<A>>);

impl<A: ReadCompletion> ReadContinuation<A> {
    fn run(mut self) {
        if let Some(reading) = self.0.take() {
            reading.read_next();
        }
    }
}

impl<A: ReadCompletion> Drop for ReadContinuation<A> {
    fn drop(&mut self) {
        if let Some(reading) = self.0.take() {
            reading.complete();
        }
    }
}
