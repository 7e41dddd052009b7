//! Sequential cursor reads from the cache or from storage, across ledger boundaries.

use std::ops::Range;

use bytes::Bytes;
use folio_cache::{EntryCache, ReadEntry, ReadRequest};
use folio_log::storage::Position;
use folio_sync::unwind::{self, contained, drop_all};
use folio_sync::{Arc, Job};

use super::claim::ReadVersion;
use super::completion::{DirectCallback, Peek, ReadCompletion, TimedCallback};
use super::{CursorCore, ManagedCursor};
use crate::entry::Entry;
use crate::error::ReadError;
use crate::managed::{LedgerCore, LedgerSpan};

/// Limits on a single read.
///
/// A `usize` converts into bounds that limit only the number of entries.
///
/// ```
/// use folio_ledger::ReadBounds;
///
/// let bounds = ReadBounds { max_bytes: 1 << 20, ..100.into() };
/// assert_eq!(bounds.max_entries, 100);
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadBounds {
    /// The maximum number of entries to return.
    pub max_entries: usize,
    /// The maximum total payload size in bytes. The first entry is returned even if it is larger.
    pub max_bytes: u64,
    /// The last position that may be read, inclusive.
    pub max_position: Position,
}

impl From<usize> for ReadBounds {
    #[inline]
    fn from(max_entries: usize) -> Self {
        Self { max_entries, max_bytes: u64::MAX, max_position: Position::LATEST }
    }
}

/// The `max_bytes` and `max_position` of a read, or `None` if both are unlimited.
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
    /// Reads the next unacknowledged entries and advances the read position.
    ///
    /// `buffer` is cleared and reused for the result. The read may return fewer entries than `bounds` allows,
    /// but returns none only at the tail, at a bound, or after a concurrent seek or reset. Entries that are
    /// not cached are read from storage. At the end of a ledger, the read continues into the next one on the
    /// worker, unless [`read_timeout`](crate::LedgerOptions::read_timeout) is set.
    ///
    /// `done` is called once, with the entries or an error. It runs on the thread chosen by the [completion
    /// policy](crate::LedgerOptions::completion), possibly before this method returns. A panic in `done` is
    /// caught.
    ///
    /// Overlapping reads return different entries. A read that fails leaves the read position unchanged. A read
    /// from storage waits while too many bytes are in flight, and fails with [`Busy`](ReadError::Busy) if it
    /// waits too long.
    ///
    /// In async code, use [`try_next_entries`](Self::try_next_entries), which is cancel-safe.
    pub fn read(
        &self,
        bounds: impl Into<ReadBounds>,
        mut buffer: Vec<Entry>,
        done: impl FnOnce(Result<Vec<Entry>, ReadError>) + Send + 'static,
    ) {
        unwind::clear(&mut buffer);
        let (max_entries, limits) = bounds.into().split();
        start_read(&self.ledger, &self.core, max_entries, limits, buffer, done);
    }

    /// Frees the buffer that the cursor retains between reads. The next read allocates it again.
    pub fn shrink_to_fit(&self) {
        self.core.reader.lock().spare_buffer.shrink_to_fit();
    }
}

/// Starts a read of up to `max_entries` entries, applying the ledger's read timeout if it has one.
#[inline]
pub(super) fn start_read(
    ledger: &Arc<LedgerCore>,
    core: &Arc<CursorCore>,
    max_entries: i64,
    limits: ExtraBounds,
    buffer: Vec<Entry>,
    done: impl FnOnce(Result<Vec<Entry>, ReadError>) + Send + 'static,
) {
    match ledger.read_timeout {
        None => ReadOp::new(ledger, core, max_entries, limits, buffer, DirectCallback(done)).read_next(),
        Some(timeout) => {
            let callback = TimedCallback::new(ledger, timeout, done);
            ReadOp::new(ledger, core, max_entries, limits, buffer, callback).read_next();
        }
    }
}

/// Starts a read like [`start_read`], but one that leaves the read position unchanged.
pub(super) fn start_peek(
    ledger: &Arc<LedgerCore>,
    core: &Arc<CursorCore>,
    bounds: ReadBounds,
    done: impl FnOnce(Result<Vec<Entry>, ReadError>) + Send + 'static,
) {
    let (max_entries, limits) = bounds.split();
    match ledger.read_timeout {
        None => {
            let callback = Peek(DirectCallback(done));
            ReadOp::new(ledger, core, max_entries, limits, Vec::new(), callback).read_next();
        }
        Some(timeout) => {
            let callback = Peek(TimedCallback::new(ledger, timeout, done));
            ReadOp::new(ledger, core, max_entries, limits, Vec::new(), callback).read_next();
        }
    }
}

/// The ID and offset range of a ledger at the time that a read of it started.
#[derive(Clone, Copy)]
struct SpanSnapshot {
    ledger: i64,
    base: i64,
    end: i64,
}

impl SpanSnapshot {
    #[inline]
    fn new(span: &LedgerSpan) -> Self {
        Self { ledger: span.ledger, base: span.base, end: span.end() }
    }

    #[inline]
    fn position(self, offset: i64) -> Position {
        Position { ledger: self.ledger, entry: offset - self.base }
    }
}

/// The outcome of a read's attempt to claim the entries that it has fetched.
#[must_use]
enum Claim {
    Claimed,
    /// Another read has claimed entries first, so this one must start again.
    Overtaken,
    TimedOut,
}

/// An in-flight read.
struct ReadOp<A> {
    ledger: Arc<LedgerCore>,
    core: Arc<CursorCore>,
    /// The cursor's seek generation when the read started. Set by the first `read_next`.
    seek_generation: Option<u32>,
    /// The cursor's count of claims when this read started or last claimed entries.
    claims: u32,
    /// The offset of the first entry in `buffer`, or of acknowledged entries just before it.
    first: i64,
    /// Whether the entries keep their permits after the read has completed.
    keeps_in_flight: bool,
    /// The number of entries that may still be read.
    remaining: i64,
    limits: ExtraBounds,
    buffer: Vec<Entry>,
    callback: A,
}

impl<A: ReadCompletion> ReadOp<A> {
    #[inline]
    fn new(
        ledger: &Arc<LedgerCore>,
        core: &Arc<CursorCore>,
        max_entries: i64,
        limits: ExtraBounds,
        buffer: Vec<Entry>,
        callback: A,
    ) -> Self {
        Self {
            ledger: Arc::clone(ledger),
            core: Arc::clone(core),
            seek_generation: None,
            claims: 0,
            first: 0,
            keeps_in_flight: false,
            remaining: max_entries,
            limits,
            buffer,
            callback,
        }
    }

    /// Requests the next entries from the cache, within a single ledger.
    #[inline]
    fn read_next(mut self) {
        if let Err(error) = self.ledger.check_readable() {
            return self.fail(error);
        }

        let mut confirmed = self.core.tail.confirmed();
        if let Some(limits) = &self.limits {
            confirmed = confirmed.min(self.ledger.offset_after(limits.1));
        }

        let mut reader = self.core.reader.lock();
        if reader.is_closed {
            drop(reader);
            return self.fail(ReadError::Closed);
        }
        // A read must not combine entries from before and after a seek.
        if *self.seek_generation.get_or_insert(reader.seek_generation) != reader.seek_generation {
            drop(reader);
            return self.complete();
        }
        // Nor may it enclose the entries of another read, or its claim could not be undone.
        if !self.buffer.is_empty() && self.claims != reader.claims {
            drop(reader);
            return self.complete();
        }
        self.claims = reader.claims;
        self.keeps_in_flight = reader.keeps_in_flight;

        // Loaded under the lock, so that the position belongs to this seek generation.
        let first = self.core.next_unacked();
        if !reader.span.contains(first) {
            reader.span = self.ledger.span_at(first);
        }
        let snapshot = SpanSnapshot::new(&reader.span);
        let max_entries = if self.limits.is_some() {
            self.estimate_max_entries(&reader.span, confirmed)
        } else {
            self.remaining
        };

        // The entry at `first` may have been acknowledged and trimmed concurrently.
        let first = first.max(snapshot.base);
        let spare = std::mem::take(&mut reader.spare_buffer);
        let cache = reader.cache.get_or_insert_with(|| self.ledger.entry_cache()).clone();
        drop(reader);

        let readable_end = confirmed.min(snapshot.end);
        let end = readable_end.min(first.saturating_add(max_entries)).max(first);
        let count = u32::try_from(end - first).unwrap_or(u32::MAX);
        let request = ReadRequest {
            ledger: snapshot.ledger,
            first: first - snapshot.base,
            count,
            last_confirmed: (snapshot.ledger, readable_end - 1 - snapshot.base),
        };

        let may_wait = self.buffer.is_empty();
        let source = cache.clone();
        let on_read = move |result| self.on_read(&source, first, result, snapshot);
        if may_wait {
            cache.read(request, spare, on_read);
        } else {
            // The buffered entries hold a permit that cannot be released while this read waits. If no permit
            // is available, complete with those entries instead.
            cache.read_without_waiting(request, spare, on_read);
        }
    }

    /// Handles the result of a cache read from offset `first`, then completes or continues the read.
    #[inline]
    fn on_read(
        mut self,
        cache: &EntryCache<Bytes>,
        first: i64,
        result: Result<Vec<ReadEntry<Bytes>>, folio_cache::ReadError>,
        snapshot: SpanSnapshot,
    ) {
        let mut entries = match result {
            Ok(entries) => entries,
            // The entries may have been acknowledged and trimmed concurrently, so retry after them. If the
            // cursor was closed, `read_next` reports that.
            Err(_) if self.core.next_unacked() > first || self.core.reader.lock().is_closed => {
                return self.read_next();
            }
            Err(error) => return self.fail(error.into()),
        };

        if self.limits.is_some() {
            self.truncate_to_max_bytes(&mut entries);
        }
        let count = i64::try_from(entries.len()).unwrap_or(0);
        let next = first + count;
        let has_acks = self.core.ack_state.acked_end() > first;
        if has_acks && count > 0 && self.core.ack_state.lock().acks.next_unacked(first) >= next {
            return self.skip_acked(cache, entries);
        }

        let claimed_before = self.buffer.len();
        if claimed_before == 0 {
            self.first = first;
        }

        cache.mark_read(&entries);
        if has_acks {
            self.collect_unacked(first, &mut entries);
        } else {
            self.buffer.extend(entries.drain(..).map(Entry::from));
        }

        match self.claim(first..next, entries, snapshot) {
            Claim::Claimed => {}
            Claim::Overtaken => return self.start_again(claimed_before),
            Claim::TimedOut => return drop_all(self.buffer),
        }

        if A::CROSSES_LEDGERS && next == snapshot.end && 0 < count && count < self.remaining {
            self.remaining -= count;
            return self.schedule_next_ledger();
        }

        self.complete();
    }

    /// Claims the entries at `offsets`, and advances the read position unless a seek intervened.
    ///
    /// Also saves `spare_buffer` for reuse. The receiver of a peek claims the entries itself.
    #[inline]
    fn claim(
        &mut self,
        offsets: Range<i64>,
        spare_buffer: Vec<ReadEntry<Bytes>>,
        span: SpanSnapshot,
    ) -> Claim {
        let mut reader = self.core.reader.lock();
        reader.spare_buffer = spare_buffer;
        if !A::ADVANCES {
            return Claim::Claimed;
        }

        if reader.claims != self.claims {
            return Claim::Overtaken;
        }
        // A read that has timed out must not move the read position.
        if !self.callback.claim() {
            return Claim::TimedOut;
        }

        if !offsets.is_empty() {
            reader.count_claim();
            self.claims = reader.claims;
        }
        if self.seek_generation == Some(reader.seek_generation) {
            self.core.set_read_position(&mut reader, offsets.end, span.position(offsets.end));
        }
        drop(reader);

        self.ledger.counters.read_entries.add((offsets.end - offsets.start).cast_unsigned());
        Claim::Claimed
    }

    /// Discards all but the first `claimed` entries, and reads again from the new read position.
    #[cold]
    fn start_again(mut self, claimed: usize) {
        drop_all(self.buffer.drain(claimed..));

        // The completer bounds the recursion depth of a read that is overtaken repeatedly.
        Arc::clone(&self.ledger).complete_read(Ok(()), move |scheduled| match scheduled {
            Ok(()) => self.read_next(),
            Err(error) => self.fail(error),
        });
    }

    /// Discards entries that were all acknowledged while the read was in flight, and reads again.
    ///
    /// The read position is not advanced: reads skip acknowledged entries anyway, and this read may have
    /// timed out.
    #[cold]
    fn skip_acked(self, cache: &EntryCache<Bytes>, entries: Vec<ReadEntry<Bytes>>) {
        cache.mark_read(&entries);
        // Release the entries' permit first, because the next read may wait for one.
        drop_all(entries);
        self.read_next();
    }

    /// Moves the unacknowledged entries into the result buffer and drops the rest.
    #[cold]
    fn collect_unacked(&mut self, first: i64, entries: &mut Vec<ReadEntry<Bytes>>) {
        let mask = self.core.ack_state.lock().acks.unacked_mask(first, entries.len());
        for (entry, is_unacked) in entries.drain(..).zip(mask) {
            if is_unacked {
                self.buffer.push(entry.into());
            } else {
                contained(|| drop(entry));
            }
        }
    }

    /// Estimates how many entries fit into the remaining bytes, from the average entry size of `span`.
    #[cold]
    fn estimate_max_entries(&self, span: &LedgerSpan, confirmed: i64) -> i64 {
        let entries = u64::try_from(confirmed.min(span.end()) - span.base).unwrap_or(0);
        let average = span.bytes().checked_div(entries).unwrap_or(0);
        let fits = self
            .remaining_bytes()
            .checked_div(average)
            .map_or(i64::MAX, |fits| i64::try_from(fits).unwrap_or(i64::MAX));
        self.remaining.min(fits.max(1))
    }

    fn remaining_bytes(&self) -> u64 {
        let max_bytes = self.limits.as_ref().map_or(u64::MAX, |limits| limits.0);
        max_bytes.saturating_sub(self.buffer.iter().map(|entry| entry.payload.len() as u64).sum())
    }

    /// Drops the entries that exceed `max_bytes`, except for the first entry of the whole read.
    #[cold]
    fn truncate_to_max_bytes(&self, entries: &mut Vec<ReadEntry<Bytes>>) {
        let mut remaining = self.remaining_bytes();
        let fits = entries.iter().take_while(|entry| {
            let bytes = entry.value.len() as u64;
            let fits = bytes <= remaining;
            remaining = remaining.saturating_sub(bytes);
            fits
        });

        let fits = fits.count().max(self.buffer.is_empty().into());
        drop_all(entries.drain(fits.min(entries.len())..));
    }

    /// Continues into the next ledger on the worker, or completes the read if no confirmed entries remain.
    #[cold]
    fn schedule_next_ledger(self) {
        if self.core.read_offset() >= self.core.tail.confirmed() {
            return self.complete();
        }

        let worker = Arc::clone(&self.ledger.worker);
        let continuation = ReadContinuation(Some(self));
        // A rejected job is dropped, which completes the read with the entries so far.
        let _submitted = worker.submit(Job::new(move || continuation.run()));
    }

    /// Completes the read with the entries so far.
    #[inline]
    fn complete(self) {
        let Self {
            ledger, core, seek_generation, claims, first, keeps_in_flight, mut buffer, callback, ..
        } = self;
        let Some(done) = callback.take() else { return drop_all(buffer) };

        // A future is completed at once, so that a read of cached entries is ready in its first poll. A `select!`
        // could otherwise drop it each time.
        if !A::ADVANCES {
            if !keeps_in_flight {
                Entry::detach_all(&mut buffer);
            }
            return done(Ok(buffer));
        }

        let claimed = ReadVersion { seek_generation: seek_generation.unwrap_or_default(), claims };
        ledger.complete_read(Ok(()), move |scheduled| {
            // If the claim cannot be undone, the entries are delivered on this thread, because they would be lost.
            if let Err(error) = scheduled
                && buffer
                    .first()
                    .is_none_or(|entry| CursorCore::undo_claim(&core, claimed, first, entry.position))
            {
                drop_all(buffer);
                return done(Err(error));
            }

            if !keeps_in_flight {
                Entry::detach_all(&mut buffer);
            }
            done(Ok(buffer));
        });
    }

    /// Fails the read with `error`, or completes it successfully if it already has entries.
    #[cold]
    fn fail(self, error: ReadError) {
        if !self.buffer.is_empty() {
            return self.complete();
        }

        let Self { ledger, callback, .. } = self;
        let Some(done) = callback.take() else { return };

        ledger.counters.failed_reads.add(1);
        if A::ADVANCES {
            ledger.complete_read(Err(error), done);
        } else {
            done(Err(error));
        }
    }
}

/// A read that is scheduled to continue in the next ledger. If dropped, it completes with the entries so far.
struct ReadContinuation<A: ReadCompletion>(Option<ReadOp<A>>);

impl<A: ReadCompletion> ReadContinuation<A> {
    fn run(mut self) {
        if let Some(op) = self.0.take() {
            op.read_next();
        }
    }
}

impl<A: ReadCompletion> Drop for ReadContinuation<A> {
    fn drop(&mut self) {
        if let Some(op) = self.0.take() {
            op.complete();
        }
    }
}
