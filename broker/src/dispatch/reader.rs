//! Issues a dispatcher's reads, one at a time.

use folio_ledger::unstable::CursorCallbacks;
use folio_ledger::{Position, ReadBounds, ReadError, Replayed, Wait, detach};
use folio_sync::timers::TimerId;
use folio_sync::unwind::contained;
use folio_sync::{Arc, RejectReason, step};
use folio_turn::Turn;

use super::ordered_wait::OrderedWait;
use super::priority::DispatchPriority;
use super::snapshot::{CompactedEntries, CompactedSource, SnapshotRead};
use super::throttle::Throttle;
use super::{ConsumerState, DispatchState, Dispatcher, READ_DONE, RETRY, demand, subscription_event};
use crate::consumer::{Filter, Message};
use crate::delivery_limits::ReadLimits;
use crate::error::CloseReason;
use crate::memory::Charge;
use crate::options::SubscriptionOptions;
use crate::util::retry::{Backoff, cancel, schedule};

/// The capacity up to which an idle dispatcher of client consumers retains the buffers of its reads.
const MAX_IDLE_ENTRIES: usize = 32;

/// The cursor's result for a read of new entries or a replay.
pub(crate) enum ReadResult {
    Normal(Result<Vec<Message>, ReadError>),
    Replay(Result<Replayed, ReadError>),
    Snapshot(Result<Box<SnapshotRead>, ReadError>),
}

/// Passes the result of a read to the dispatcher.
///
/// Reports a failed read if it is dropped without a result, for example when an executor drops its jobs.
struct ReadCompletion {
    turn: Turn<Dispatcher>,
    state: Arc<DispatchState>,
    is_normal: bool,
    is_completed: bool,
}

impl ReadCompletion {
    fn complete(&mut self, result: ReadResult) {
        self.is_completed = true;
        step!("dispatch.post", *self.state.read_result.lock() = Some(result));
        demand(&self.turn, &*self.state.executor, READ_DONE);
    }
}

impl Drop for ReadCompletion {
    fn drop(&mut self) {
        if !self.is_completed {
            let error = ReadError::Rejected(RejectReason::Refused);
            self.complete(if self.is_normal {
                ReadResult::Normal(Err(error))
            } else {
                ReadResult::Replay(Err(error))
            });
        }
    }
}

/// A read that is in flight.
struct PendingRead {
    /// The cursor's read position when the read started, or `None` for a replay.
    start: Option<Position>,
    /// Whether the entries must be dropped instead of delivered.
    is_stale: bool,
}

/// The result of a read, after the reader has handled staleness and retries.
pub(super) enum ReadOutcome {
    /// New entries.
    Messages(Vec<Message>),
    /// Replayed entries.
    Replayed(Replayed),
    /// Entries from the compacted snapshot.
    Compacted(CompactedEntries),
    /// There is no result, or the read was stale.
    Nothing,
    /// The read failed. It is retried later unless the ledger is closed or fenced.
    Failed(ReadError),
}

/// Reads from a cursor with at most one read in flight, and retries failed reads with backoff.
pub(super) struct Reader {
    pub(super) state: Arc<DispatchState>,
    /// The subscription's options, with the topic's policies applied.
    pub(super) options: SubscriptionOptions,
    /// The filter of the consumers of a shared subscription.
    pub(super) filter: Option<Filter>,
    /// Whether messages wait for their delivery time.
    pub(super) is_delay_enabled: bool,
    pending: Option<PendingRead>,
    /// The timer that retries a failed read.
    retry_timer: Option<TimerId>,
    backoff: Backoff,
    /// Whether the stall notes have the error of the last read.
    has_noted_error: bool,
    /// Adaptive limit on the entries per read. Drops to 1 after a failure and doubles after each success.
    batch_size: usize,
    /// Reused buffer for the next read.
    buffer: Vec<Message>,
    /// Set once a read finds the ledger closed or fenced.
    pub(super) is_ledger_closed: bool,
    pub(super) priority: DispatchPriority,
    /// Set while the topic has a dispatch rate.
    throttle: Option<Box<Throttle>>,
    /// Set while the active consumer is compacted.
    pub(super) compacted: Option<Box<CompactedSource>>,
    /// Set while the active consumer waits for a delayed entry.
    pub(super) ordered_wait: Option<Box<OrderedWait>>,
    /// The memory that is reserved for the read in flight. Set while the subscription has client consumers.
    pub(super) prefetch: Option<Charge>,
}

impl Reader {
    pub(super) fn new(state: Arc<DispatchState>, options: SubscriptionOptions) -> Self {
        // The read permits bound the entries that wait for consumers.
        state.cursor.keep_entries_in_flight();

        Self {
            state,
            options,
            filter: None,
            is_delay_enabled: true,
            pending: None,
            retry_timer: None,
            backoff: Backoff::new(options.retry_first, options.retry_most),
            has_noted_error: false,
            batch_size: usize::MAX,
            buffer: Vec::new(),
            is_ledger_closed: false,
            priority: DispatchPriority::CatchingUp,
            throttle: None,
            compacted: None,
            ordered_wait: None,
            prefetch: None,
        }
    }

    /// Replaces the options, and resets the backoff if the retry delays have changed.
    pub(super) fn set_options(&mut self, options: SubscriptionOptions) {
        let (initial, max) = (options.retry_first, options.retry_most);
        if (self.options.retry_first, self.options.retry_most) != (initial, max) {
            self.backoff = Backoff::new(initial, max);
        }
        self.options = options;
        self.apply_policies(&options);
    }

    /// Applies the topic's current policies on top of the `requested` options.
    pub(super) fn apply_policies(&mut self, requested: &SubscriptionOptions) {
        let policies = self.state.delivery_limits.policies();
        policies.apply(requested, &mut self.options);
        self.is_delay_enabled = policies.delayed.is_none_or(|delayed| delayed.is_enabled);
    }

    /// Returns the maximum number of entries for the next read.
    pub(super) fn batch_size(&self) -> usize {
        self.state.settings.read_batch(self.options.read_batch).min(self.batch_size)
    }

    /// Limits the next read to `entries`. The limit doubles with each successful read.
    pub(super) fn limit_next_read(&mut self, entries: usize) {
        self.batch_size = entries;
    }

    /// Makes the entries from `first` to `last` unread again. They must be the end of the latest read.
    pub(super) fn put_back(&mut self, first: Position, last: Position) {
        self.state.cursor.seek(first);
        if let Some(throttle) = &mut self.throttle {
            throttle.prepaid = throttle.prepaid.max(Some(last));
        }
    }

    pub(super) fn is_reading(&self) -> bool {
        self.pending.is_some()
    }

    /// Returns `true` if a read has failed and the retry timer is set.
    pub(super) fn is_backing_off(&self) -> bool {
        self.retry_timer.is_some()
    }

    /// Returns whether the cursor has more entries. After [`Wait::Waiting`], new entries wake the dispatcher.
    pub(super) fn wait(&mut self) -> Wait {
        if self.is_ledger_closed {
            Wait::Closed
        } else if self.compacted.as_mut().is_some_and(|source| source.prepare(&self.state).1.is_some()) {
            Wait::More
        } else {
            self.state.cursor.wait()
        }
    }

    fn begin_read(&mut self, turn: &Turn<Dispatcher>, start: Option<Position>) -> ReadCompletion {
        self.pending = Some(PendingRead { start, is_stale: false });
        let gauge =
            if start.is_some() { &self.state.counters.reading } else { &self.state.counters.replaying };
        gauge.set(1);
        let (turn, state) = (turn.clone(), Arc::clone(&self.state));
        ReadCompletion { turn, state, is_normal: start.is_some(), is_completed: false }
    }

    /// Returns the bounds of a read of up to `max_entries`, or `None` if it must wait for the dispatch rate.
    #[inline]
    pub(super) fn bounds(&mut self, max_entries: usize) -> Option<ReadBounds> {
        let ReadLimits { max_position, rates } = self.state.delivery_limits.reads();
        let max_position =
            self.state.redelivery_limit().map_or(max_position, |limit| limit.min(max_position));
        let bounds = ReadBounds { max_entries, max_bytes: self.options.max_read_bytes.max(1), max_position };
        let bounds = self.reserve_prefetch(bounds);
        if rates.is_none() && self.throttle.is_none() {
            return Some(bounds);
        }
        Throttle::update(&mut self.throttle, rates, &self.state);
        self.throttle.as_mut().map_or(Some(bounds), |throttle| throttle.limit(&self.state, bounds))
    }

    /// Records that the wait for the dispatch rate has elapsed.
    pub(super) fn on_rate_timer(&mut self) {
        if let Some(throttle) = &mut self.throttle {
            throttle.on_timer(&self.state);
        }
    }

    /// Starts a read of up to `max_entries` new entries, which may complete before this returns.
    ///
    /// Returns `false` without reading if the cursor is past the topic's maximum read position or the aborted messages
    /// that are being redelivered, a transaction holds the next entry cumulatively, or the dispatch rate is exhausted.
    pub(super) fn read(&mut self, turn: &Turn<Dispatcher>, max_entries: usize) -> bool {
        self.read_up_to(turn, max_entries, Position::LATEST)
    }

    /// [Reads](Self::read) no entry of the log after `last`.
    pub(super) fn read_up_to(&mut self, turn: &Turn<Dispatcher>, max_entries: usize, last: Position) -> bool {
        let (start, snapshots) = match self.compacted.as_mut().map(|source| source.prepare(&self.state)) {
            Some((start, Some(snapshots))) => (start, Some(snapshots)),
            _ => (self.state.cursor.position(), None),
        };
        let may_read = |bounds: &ReadBounds| start <= bounds.max_position;
        let Some(bounds) =
            self.bounds(max_entries).filter(may_read).filter(|_| !self.state.is_paused_at(start))
        else {
            return false;
        };
        if let Some((source, snapshots)) = self.compacted.as_mut().zip(snapshots) {
            self.state.note_read(self.state.clock.now());
            let read = source.read(snapshots, bounds);
            self.priority = DispatchPriority::CatchingUp;
            let mut completion = self.begin_read(turn, Some(start));
            detach(async move {
                completion.complete(ReadResult::Snapshot(read.await.map(Box::new).map_err(ReadError::from)));
            });
            return true;
        }
        let bounds = ReadBounds { max_position: bounds.max_position.min(last), ..bounds };
        self.priority.before_read(&self.state);
        let mut completion = self.begin_read(turn, Some(start));
        self.state.cursor.read(bounds, std::mem::take(&mut self.buffer), move |result| {
            completion.complete(ReadResult::Normal(result));
        });
        self.priority.after_read(&self.state);
        true
    }

    /// Starts a replay of the entries at `positions`, which may complete before this returns.
    ///
    /// The entries that were `read_before` have already counted towards the dispatch rate.
    pub(super) fn replay(
        &mut self,
        turn: &Turn<Dispatcher>,
        positions: Vec<Position>,
        read_before: Vec<Position>,
    ) {
        if let Some(throttle) = &mut self.throttle {
            throttle.exempt_from_next_charge(read_before);
        }
        self.priority.end_pause();
        self.state.note_read(self.state.clock.now());
        let mut completion = self.begin_read(turn, None);
        self.state
            .cursor
            .replay_then(positions, move |result| completion.complete(ReadResult::Replay(result)));
    }

    /// Takes the result of the completed read and returns its outcome. Updates the backoff and batch size.
    ///
    /// The entries that the key filter of the `active` consumer removes do not count towards the dispatch rate.
    pub(super) fn take_result(&mut self, active: Option<&ConsumerState>) -> ReadOutcome {
        let Some(result) = step!("dispatch.fetch", self.state.read_result.lock().take()) else {
            return ReadOutcome::Nothing;
        };
        let Some(PendingRead { start, is_stale }) = self.pending.take() else {
            return ReadOutcome::Nothing;
        };
        self.priority.on_result(&self.state);
        self.state.counters.reading.set(0);
        self.state.counters.replaying.set(0);
        let is_from_log = matches!(result, ReadResult::Normal(_));
        let waits_in_order = active.is_some_and(ConsumerState::waits_in_order);
        let result = match result {
            ReadResult::Normal(Ok(messages)) => Ok(ReadOutcome::Messages(messages)),
            ReadResult::Snapshot(Ok(_)) if is_stale => Ok(ReadOutcome::Nothing),
            ReadResult::Snapshot(Ok(read)) => Ok(self.accept_snapshot(*read, waits_in_order)),
            ReadResult::Replay(Ok(replayed)) => Ok(ReadOutcome::Replayed(replayed)),
            ReadResult::Normal(Err(error))
            | ReadResult::Replay(Err(error))
            | ReadResult::Snapshot(Err(error)) => Err(error),
        };
        if let Some(source) = &mut self.compacted {
            source.is_cursor_placed &= !is_stale && result.is_ok();
            // The read, or its failure, does not count if the log may have been trimmed under it.
            if !is_stale && is_from_log && !source.is_log_read_complete(&self.state) {
                contained(|| drop(result));
                return ReadOutcome::Nothing;
            }
        }
        match result {
            Ok(outcome) => {
                self.cancel_retry();
                self.backoff.halve();
                self.batch_size = self.batch_size.saturating_mul(2);
                if !is_stale {
                    let mut outcome = self.without_expired(self.without_uncommitted(outcome));
                    // The filter acknowledges entries, which a seek must wait for.
                    if let Some(consumer) = active
                        && let Some(key_filter) = consumer.key_filter.get()
                        && let Some(_ack) = consumer.ack_gate.begin()
                    {
                        key_filter.apply(&self.state, &mut outcome);
                    }
                    if let Some(throttle) = &mut self.throttle {
                        throttle.charge(
                            &self.state,
                            &self.options,
                            self.is_delay_enabled,
                            waits_in_order,
                            &outcome,
                        );
                    }
                    return outcome;
                }
                self.state.counters.stale_reads.add(1);
                contained(|| drop(outcome));
                // The stale read may have advanced the cursor after it was rewound.
                self.state.cursor.rewind();
                ReadOutcome::Nothing
            }
            Err(error) => {
                self.state.counters.failed_reads.add(1);
                if let ReadError::Closed | ReadError::Fenced = error {
                    self.is_ledger_closed = true;
                    self.cancel_retry();
                } else if is_stale {
                    // The read was not made for the current consumers, so they get no error and no backoff.
                    self.state.cursor.rewind();
                    return ReadOutcome::Nothing;
                } else {
                    if let Some(start) = start {
                        self.state.cursor.seek(start);
                    }
                    self.schedule_retry(&error);
                }
                ReadOutcome::Failed(error)
            }
        }
    }

    /// Returns the entries of `read` that the compacted consumer receives now.
    fn accept_snapshot(&mut self, mut read: SnapshotRead, waits_in_order: bool) -> ReadOutcome {
        if waits_in_order && let Some(index) = self.wait_for_first_delayed(read.entries()) {
            read.put_back_from(index);
        }
        match &mut self.compacted {
            Some(source) => ReadOutcome::Compacted(source.accept_snapshot(&self.state, read)),
            None => ReadOutcome::Nothing,
        }
    }

    /// Removes the entries that are aborted or withheld. A replay has none, because it repeats an earlier read.
    #[inline]
    fn without_uncommitted(&self, mut outcome: ReadOutcome) -> ReadOutcome {
        if let ReadOutcome::Messages(messages) = &mut outcome {
            let aborted = self.state.delivery_limits.remove_uncommitted(&self.state.cursor, messages);
            if !aborted.is_empty() {
                self.state.skip_markers(&aborted);
            }
        }
        outcome
    }

    /// Removes the entries that have exceeded the message TTL, which applies to durable subscriptions.
    #[inline]
    fn without_expired(&self, mut outcome: ReadOutcome) -> ReadOutcome {
        let state = &self.state;
        let is_exempt =
            || self.compacted.as_ref().is_some_and(|source| state.is_exempt_from_ttl(&source.consumer));
        if let Some(expiry) =
            state.delivery_limits.expiry(&*state.clock).filter(|_| self.options.is_durable && !is_exempt())
        {
            match &mut outcome {
                ReadOutcome::Messages(messages) => drop(state.remove_expired(messages, expiry)),
                ReadOutcome::Replayed(Replayed { entries, deleted, .. }) => {
                    deleted.extend(state.remove_expired(entries, expiry));
                }
                ReadOutcome::Compacted(_) | ReadOutcome::Nothing | ReadOutcome::Failed(_) => {}
            }
        }
        outcome
    }

    /// Notifies the consumers that nothing more can be delivered, because the executor is closed.
    pub(super) fn report_closed_executor(&self) {
        let consumers = self.state.membership.lock().consumers.clone();
        for consumer in consumers {
            consumer.call(|consumer| consumer.read_failed(&ReadError::Rejected(RejectReason::Closed)));
        }
    }

    /// Frees the buffers of past reads.
    pub(super) fn free_buffers(&mut self) {
        self.buffer = Vec::new();
        self.state.cursor.shrink_to_fit();
    }

    /// Returns `true` if a read for client consumers has left a buffer that is too large for every topic to retain.
    pub(super) fn has_large_buffer(&self) -> bool {
        self.prefetch.is_some() && self.buffer.capacity() > MAX_IDLE_ENTRIES
    }

    /// Stores a read's buffer for reuse by the next read.
    pub(super) fn recycle(&mut self, buffer: Vec<Message>) {
        self.buffer = buffer;
    }

    /// Marks the read in flight, if any, so that its entries are dropped. Ends any wait for a delayed entry.
    pub(super) fn mark_stale(&mut self) {
        self.end_ordered_wait();

        // The next consumers start by catching up.
        self.priority = DispatchPriority::CatchingUp;
        if let Some(pending) = &mut self.pending {
            pending.is_stale = true;
        }
    }

    /// Rewinds the cursor, so that all unacknowledged entries are redelivered.
    pub(super) fn rewind(&mut self) {
        self.mark_stale();
        self.state.counters.rewinds.add(1);
        if let Some(throttle) = &mut self.throttle {
            throttle.prepaid = None;
        }
        if let Some(source) = &mut self.compacted {
            source.rewind();
        }
        self.state.cursor.rewind();
    }

    /// Lowers the batch size to 1, and sets the retry timer unless it is already set.
    fn schedule_retry(&mut self, error: &ReadError) {
        self.batch_size = 1;
        self.has_noted_error = true;
        self.state.stall_notes().read_error = Some(error.clone());
        if self.retry_timer.is_none() {
            let retry_in = self.backoff.next_delay();
            // Once per backoff, because every publish can trigger another failing read.
            subscription_event!(warn, self.state, %error, ?retry_in, "read failed");
            // Closing the subscription detaches the notifier, so the timer does not keep the dispatcher
            // alive.
            let notifier = Arc::clone(&self.state.notifier);
            self.retry_timer = schedule(&*self.state.timers, retry_in, move || notifier.notify(RETRY));
        }
    }

    /// Records that the retry timer has fired.
    pub(super) fn on_retry_timer(&mut self) {
        self.retry_timer = None;
    }

    pub(super) fn cancel_retry(&mut self) {
        if std::mem::take(&mut self.has_noted_error) {
            self.state.clear_stall_notes(|notes| notes.read_error = None);
        }
        if let Some(timer) = self.retry_timer.take() {
            cancel(&*self.state.timers, timer);
        }
    }

    /// Closes all consumers and returns `true` if the ledger is closed, fenced or deleted.
    ///
    /// This differs from the end of a terminated topic, because the topic may continue once it is reopened.
    pub(super) fn close_consumers_if_ledger_closed(&self) -> bool {
        let Some(reason) = CloseReason::for_closed_ledger(self.state.cursor.ledger_state()) else {
            return false;
        };
        let consumers = self.state.membership.lock().consumers.clone();
        for consumer in consumers.iter().filter(|consumer| consumer.close()) {
            self.state.notify_closed(consumer, reason);
        }
        true
    }

    /// Cancels the timers, and drops the read result, the consumer events and the buffer.
    pub(super) fn clear(&mut self) {
        Throttle::update(&mut self.throttle, None, &self.state);
        self.cancel_retry();
        self.prefetch = None;
        let result = self.state.read_result.lock().take();
        let events = std::mem::take(&mut *self.state.events.lock());
        let buffer = std::mem::take(&mut self.buffer);
        contained(|| drop((result, events, buffer, self.filter.take())));
    }
}
