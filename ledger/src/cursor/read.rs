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
use crate::managed::{Core, Segment};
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
pub(super) type Limits = Option<Box<(u64, Position)>>;

impl ReadBounds {
    #[inline]
    pub(super) fn split(self) -> (i64, Limits) {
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
        begin(&self.ledger, &self.core, left, limits, buffer, done);
    }
}

/// Begins a read of at most so many entries.
#[inline]
pub(super) fn begin(
    ledger: &Arc<Core>,
    core: &Arc<CursorCore>,
    left: i64,
    limits: Limits,
    buffer: Vec<Entry>,
    done: impl FnOnce(Result<Vec<Entry>, ReadError>) + Send + 'static,
) {
    let (ledger, core) = (Arc::clone(ledger), Arc::clone(core));
    match ledger.read_timeout {
        None => Reading { ledger, core, moves: None, left, limits, buffer, asker: Direct(done) }.go_on(),
        Some(most) => {
            let asker = Timed::new(&ledger, most, done);
            Reading { ledger, core, moves: None, left, limits, buffer, asker }.go_on();
        }
    }
}

/// Who hears of a read.
pub(super) trait Asker: Send + 'static {
    /// Whether a read that comes to the end of a ledger goes on.
    const GOES_ON: bool;

    /// Makes sure that nobody else makes the call; false if it has been made.
    fn claim(&mut self) -> bool;

    /// The call, unless it has been made.
    fn take(self) -> Option<impl FnOnce(Result<Vec<Entry>, ReadError>) + Send + 'static>;
}

pub(super) struct Direct<F>(pub(super) F);

impl<F: FnOnce(Result<Vec<Entry>, ReadError>) + Send + 'static> Asker for Direct<F> {
    const GOES_ON: bool = true;

    #[inline]
    fn claim(&mut self) -> bool {
        true
    }

    fn take(self) -> Option<impl FnOnce(Result<Vec<Entry>, ReadError>) + Send + 'static> {
        Some(self.0)
    }
}

type Call = Box<dyn FnOnce(Result<Vec<Entry>, ReadError>) + Send>;

/// Hears of it within some time: the timer or the read, whichever takes the call.
pub(super) struct Timed {
    ledger: Arc<Core>,
    call: Arc<Mutex<Option<Call>>>,
    claimed: Option<Call>,
    timer: Option<TimerId>,
}

impl Timed {
    pub(super) fn new(
        ledger: &Arc<Core>,
        most: Duration,
        done: impl FnOnce(Result<Vec<Entry>, ReadError>) + Send + 'static,
    ) -> Self {
        let call: Arc<Mutex<Option<Call>>> = Arc::new(Mutex::new(Some(Box::new(done))));
        let (late, core) = (Arc::clone(&call), Arc::clone(ledger));
        let job = Job::new(move || {
            let call = late.lock().take();
            if let Some(call) = call {
                core.counts.failed_reads.add(1);
                core.complete(Err(ReadError::TimedOut), call);
            }
        });
        let timer = ledger.timers.once(most, job).ok();
        Self { ledger: Arc::clone(ledger), call, claimed: None, timer }
    }
}

impl Asker for Timed {
    const GOES_ON: bool = false;

    fn claim(&mut self) -> bool {
        self.claimed = self.call.lock().take();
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
struct Place {
    ledger: i64,
    base: i64,
    end: i64,
    /// How often the reader had been moved.
    moves: u32,
}

impl Place {
    #[inline]
    fn of(segment: &Segment, moves: u32) -> Self {
        Self { ledger: segment.ledger, base: segment.base, end: segment.end(), moves }
    }
}

/// A read on its way.
struct Reading<A> {
    ledger: Arc<Core>,
    core: Arc<CursorCore>,
    /// How often the reader had been moved when it began.
    moves: Option<u32>,
    /// How many entries more.
    left: i64,
    limits: Limits,
    buffer: Vec<Entry>,
    asker: A,
}

impl<A: Asker> Reading<A> {
    /// Reads of one ledger.
    #[inline]
    fn go_on(mut self) {
        if let Err(error) = self.ledger.readable() {
            return self.fail(error);
        }
        let first = self.core.next_left();
        let mut confirmed = self.core.tail.confirmed();
        if let Some(limits) = &self.limits {
            confirmed = confirmed.min(self.ledger.behind(limits.1));
        }
        let mut reader = self.core.reader.lock();
        if reader.is_gone {
            drop(reader);
            return self.fail(ReadError::Closed);
        }
        if *self.moves.get_or_insert(reader.moves) != reader.moves {
            drop(reader);
            return self.end();
        }
        if !reader.segment.covers(first) {
            reader.segment = self.ledger.segment_of(first);
        }
        let place = Place::of(&reader.segment, reader.moves);
        let most = if self.limits.is_some() { self.most(&reader.segment, confirmed) } else { self.left };
        // What was deleted meanwhile may be gone.
        let first = first.max(place.base);
        let spare = std::mem::take(&mut reader.spare);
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
            ledger.entries().read(request, spare, move |result| self.came(first, result, place));
        } else {
            // What it has holds a permit that no wait brings back: it ends with that instead.
            let came = move |result| self.came(first, result, place);
            ledger.entries().read_without_waiting(request, spare, came);
        }
    }

    /// What was read comes.
    #[inline]
    fn came(
        mut self,
        first: i64,
        result: Result<Vec<ReadEntry<Bytes>>, folio_cache::ReadError>,
        place: Place,
    ) {
        let mut read = match result {
            Ok(read) => read,
            // What was deleted meanwhile may have gone: it reads on behind that, unless the cursor has gone itself.
            Err(_) if self.core.next_left() > first || self.core.reader.lock().is_gone => {
                return self.go_on();
            }
            Err(error) => return self.fail(error.into()),
        };
        if self.limits.is_some() {
            self.cut(&mut read);
        }
        let count = i64::try_from(read.len()).unwrap_or(0);
        let next = first + count;
        let has_deleted = self.core.marks.end() > first;
        if has_deleted && count > 0 && self.core.marks.lock().acks.next_left(first) >= next {
            return self.pass_over(read);
        }
        if !self.asker.claim() {
            return drop_all(read);
        }
        self.ledger.entries().mark_read(&read);
        self.ledger.counts.read_entries.add(count.cast_unsigned());
        if has_deleted {
            self.take_left(first, &mut read);
        } else {
            self.buffer.extend(read.drain(..).map(Entry::from));
        }
        self.leave(next, read, place);
        if A::GOES_ON && next == place.end && 0 < count && count < self.left {
            self.left -= count;
            return self.go_on_with_next();
        }
        let Self { ledger, buffer, asker, .. } = self;
        if let Some(done) = asker.take() {
            ledger.complete(Ok(buffer), done);
        }
    }

    /// Goes behind what was read, unless the reader was moved meanwhile.
    #[inline]
    fn leave(&self, next: i64, read: Vec<ReadEntry<Bytes>>, place: Place) {
        let mut reader = self.core.reader.lock();
        if reader.moves == place.moves {
            // Relaxed: whoever reads next comes after this one.
            self.core.next.store(next, Ordering::Relaxed);
            reader.active.advance_to((place.ledger, next - place.base));
        }
        reader.spare = read;
    }

    /// Reads on behind entries that were deleted since they were asked for. The place stays: nobody reads what is deleted, and who asked may have given up.
    #[cold]
    fn pass_over(self, read: Vec<ReadEntry<Bytes>>) {
        self.ledger.entries().mark_read(&read);
        // Its permit first: the next read may wait for one.
        drop_all(read);
        self.go_on();
    }

    /// Takes what is not deleted.
    #[cold]
    fn take_left(&mut self, first: i64, read: &mut Vec<ReadEntry<Bytes>>) {
        let is_left = self.core.marks.lock().acks.left_in(first, read.len());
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
    fn most(&self, segment: &Segment, confirmed: i64) -> i64 {
        let entries = u64::try_from(confirmed.min(segment.end()) - segment.base).unwrap_or(0);
        let average = segment.bytes().checked_div(entries).unwrap_or(0);
        let fits = self
            .bytes_left()
            .checked_div(average)
            .map_or(i64::MAX, |fits| i64::try_from(fits).unwrap_or(i64::MAX));
        self.left.min(fits.max(1))
    }

    fn bytes_left(&self) -> u64 {
        let most = self.limits.as_ref().map_or(u64::MAX, |limits| limits.0);
        most.saturating_sub(self.buffer.iter().map(|entry| entry.payload.len() as u64).sum())
    }

    /// Leaves out what is beyond the bytes that there may be, but for the first entry of all.
    #[cold]
    fn cut(&self, read: &mut Vec<ReadEntry<Bytes>>) {
        let mut left = self.bytes_left();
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
    fn go_on_with_next(self) {
        if self.core.next() >= self.core.tail.confirmed() {
            return self.end();
        }
        let worker = Arc::clone(&self.ledger.worker);
        let leg = Leg(Some(self));
        // One that is not taken is dropped, and ends with what there is.
        let _taken = worker.submit(Job::new(move || leg.run()));
    }

    /// Tells what there is.
    #[cold]
    fn end(self) {
        let Self { ledger, buffer, asker, .. } = self;
        if let Some(done) = asker.take() {
            ledger.complete(Ok(buffer), done);
        }
    }

    /// Tells what went wrong, unless something has been read before.
    #[cold]
    fn fail(self, error: ReadError) {
        if !self.buffer.is_empty() {
            return self.end();
        }
        let Self { ledger, asker, .. } = self;
        if let Some(done) = asker.take() {
            ledger.counts.failed_reads.add(1);
            ledger.complete(Err(error), done);
        }
    }
}

/// A read that goes on with the next ledger, or ends with what it has if it is dropped.
struct Leg<A: Asker>(Option<Reading<A>>);

impl<A: Asker> Leg<A> {
    fn run(mut self) {
        if let Some(reading) = self.0.take() {
            reading.go_on();
        }
    }
}

impl<A: Asker> Drop for Leg<A> {
    fn drop(&mut self) {
        if let Some(reading) = self.0.take() {
            reading.end();
        }
    }
}
