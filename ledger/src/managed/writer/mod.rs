//! The writer, which performs all state transitions of a managed ledger, one step at a time.
//!
//! Appends, store responses, timers and requests all arrive through the [`WriteQueue`]. Steps never overlap,
//! so the writer's own fields need no locks and no step observes a partial update.
//!
//! Each store request carries an ID, and its response is accepted only while that request is pending. A stale
//! response causes nothing but cleanup.

mod commit;
mod cursor_writes;
mod cursors;
mod delete;
mod delete_all;
mod lifecycle;
mod metadata_op;
mod pause;
mod reclaim;
mod reopen;
mod rescued;
mod retry;
mod roll;
mod send;
mod trim;

use std::time::Duration;

use bytes::Bytes;
use folio_cache::EntryInserter;
use folio_log::unstable::ENTRY_OVERHEAD;
use folio_sync::atomic::Ordering;
use folio_sync::time::Instant;
use folio_sync::timers::TimerId;
use folio_sync::unwind::contained;
use folio_sync::{Arc, Job, Mutex};
use folio_turn::{Demand, Next, Panicked, Recovery, Stranded, Turn, Work};

use self::commit::MetadataWriter;
use self::cursor_writes::CursorWrites;
use self::lifecycle::Lifecycle;
use self::pause::Pauses;
use self::reclaim::ReclaimState;
use self::reopen::ReopenGrace;
use self::roll::Rollover;
use self::trim::RetentionExceptions;
use super::core::LedgerCore;
use super::factory::LedgerFactory;
use super::options::LedgerOptions;
use super::record::LedgerRecord;
use super::retention::Retention;
use super::server_store::is_guest_of_server;
use super::state::{LedgerState, StateEvent};
use super::wall_millis;
use super::write_queue::{
    BatchState, LedgerCapacity, OutgoingBatch, QueueItem, WriteQueue, post, run_stranded,
};
use crate::append::StopFlag;
use crate::cursor::CursorCore;
use crate::storage::{self, StoreError};

pub(crate) use self::delete::{DeletionTracker, delete_ledger};
pub(crate) use self::metadata_op::PropertyChange;

/// The state machine of a managed ledger, driven by a [`Turn`].
pub(crate) struct LedgerWriter {
    pub(crate) core: Arc<LedgerCore>,
    stop: StopFlag,
    pub(crate) queue: Arc<Mutex<WriteQueue>>,
    factory: LedgerFactory,
    options: Arc<LedgerOptions>,
    /// Overrides the retention in `options`.
    retention: Retention,
    /// Allocated on first use, to keep idle managed ledgers small.
    exceptions: Option<Box<RetentionExceptions>>,
    state: LedgerState,
    /// Inserts entries into the cache. `None` until a batch is cached, and after an idle period.
    inserter: Option<EntryInserter<Bytes>>,
    /// The offset of the next entry to send to the store.
    send_offset: i64,
    /// The payload bytes sent to the current ledger.
    sent_bytes: u64,
    /// The offset of the first unconfirmed entry.
    confirmed: i64,
    /// Whether sending is paused until the in-flight batches drain.
    ///
    /// Set when the store rejects a batch for lack of capacity, because the batches sent after it fail too.
    is_draining_rejected: bool,
    /// Whether sending and creating ledgers [wait for the store to recover](retry).
    is_backing_off: bool,
    /// The number of consecutive rollovers that failed in an outage, up to a small limit.
    roll_retries: u8,
    /// Set while a reader has paused writes.
    pauses: Option<Box<Pauses>>,
    /// A reusable buffer of the cursors to wake. Empty between steps.
    cursors_to_notify: Vec<Arc<CursorCore>>,
    rollover: Rollover,
    /// Allocated on first use, to keep idle managed ledgers small.
    reclaim: Option<Box<ReclaimState>>,
    metadata_writer: MetadataWriter,
    /// Allocated only if there are any, to keep idle managed ledgers small.
    unlisted: Option<Box<UnlistedLedgers>>,
    cursor_writes: CursorWrites,
    lifecycle: Lifecycle,
    /// Fires when the oldest in-flight batch reaches `append_timeout` or, without that, when a backoff ends.
    append_timer: Option<TimerId>,
    /// Fires when the oldest ledger's retention time expires, or when a failed trim is due for a retry.
    retention_timer: Option<TimerId>,
    is_trim_queued: bool,
    /// The value of `trim_offset` before the latest trim, restored if that trim definitely fails.
    previous_trim_offset: i64,
    /// The most recently allocated request ID.
    last_request_id: u64,
}

/// The IDs of the ledgers that an earlier release left unlisted. They are deleted only with the managed ledger.
struct UnlistedLedgers(Vec<i64>);

impl LedgerWriter {
    /// Creates the writer of a newly opened managed ledger, whose `record` is stored at `version`.
    pub(crate) fn new(
        core: Arc<LedgerCore>,
        stop: StopFlag,
        factory: LedgerFactory,
        options: Arc<LedgerOptions>,
        (record, version): (LedgerRecord, u64),
        unlisted: Vec<i64>,
    ) -> Self {
        let confirmed = core.confirmed();
        let last = Arc::clone(core.spans.lock().last());
        let now = core.clock.now();
        let grace_period = factory.reopen_grace();
        let reopen_grace = ReopenGrace::new(&core.spans.lock(), grace_period, now);
        let exceptions = reopen_grace
            .map(|grace| Box::new(RetentionExceptions { reopen_grace: Some(grace), ..Default::default() }));
        let retention = if is_guest_of_server(&factory) {
            Retention::UNLIMITED
        } else {
            Retention::at_open(&factory, &options, &record.properties)
        };

        Self {
            stop,
            queue: Arc::new(Mutex::new(WriteQueue::new())),
            factory,
            unlisted: (!unlisted.is_empty()).then(|| Box::new(UnlistedLedgers(unlisted))),
            reclaim: None,
            state: core.state(),
            inserter: None,
            send_offset: confirmed,
            sent_bytes: 0,
            confirmed,
            is_draining_rejected: false,
            is_backing_off: false,
            roll_retries: 0,
            pauses: None,
            cursors_to_notify: Vec::new(),
            rollover: Rollover::new(last, now),
            lifecycle: Lifecycle::new(record.terminated),
            metadata_writer: MetadataWriter::new(record, version),
            cursor_writes: CursorWrites::default(),
            append_timer: None,
            retention_timer: None,
            is_trim_queued: false,
            previous_trim_offset: 0,
            exceptions,
            last_request_id: 0,
            retention,
            options,
            core,
        }
    }

    /// Applies `event` to the state. Returns `false` if the current state has no transition for it.
    fn transition(&mut self, event: StateEvent) -> bool {
        let Some(next) = self.state.next_state(event) else { return false };
        self.state = next;
        // Relaxed: see `LedgerCore::state`.
        self.core.state.store(next as u8, Ordering::Relaxed);
        true
    }

    /// Returns a request ID that this writer has not used before.
    fn next_request_id(&mut self) -> u64 {
        self.last_request_id += 1;
        self.last_request_id
    }

    /// Returns a store callback that runs `handler` with the result in a later step of the writer.
    fn store_callback<A: Send + 'static>(
        &self,
        turn: &Turn<Self>,
        handler: impl FnOnce(&mut Self, &Turn<Self>, Result<A, StoreError>) + Send + 'static,
    ) -> storage::Done<A> {
        let queue = Arc::clone(&self.queue);
        let turn = turn.clone();
        let worker = Arc::clone(&self.core.worker);
        storage::Done::new(move |result| {
            post(&queue, &turn, &*worker, Box::new(move |writer, turn| handler(writer, turn, result)));
        })
    }

    /// Schedules `handler` to run on the writer after `delay`.
    ///
    /// Returns `None` if the timer cannot be set, in which case `handler` never runs.
    fn set_timer(
        &self,
        turn: &Turn<Self>,
        delay: Duration,
        handler: impl FnOnce(&mut Self, &Turn<Self>) + Send + 'static,
    ) -> Option<TimerId> {
        let queue = Arc::clone(&self.queue);
        let turn = turn.clone();
        let worker = Arc::clone(&self.core.worker);
        let job = Job::new(move || post(&queue, &turn, &*worker, Box::new(handler)));
        self.core.timers.once(delay, job).ok()
    }

    /// Like [`set_timer`](Self::set_timer), but `handler` also runs if the timer is rejected, cancelled or dropped.
    ///
    /// Use this for a delay that holds back appends. Closed timers drop their jobs, and the delay would never end.
    fn set_delay(
        &self,
        turn: &Turn<Self>,
        delay: Duration,
        handler: impl FnOnce(&mut Self) + Send + 'static,
    ) -> Option<TimerId> {
        let done = self.store_callback(turn, move |writer, _, _fired_or_dropped| handler(writer));
        self.core.timers.once(delay, Job::new(move || done.complete(Ok(())))).ok()
    }

    fn cancel_timer(&self, timer: &mut Option<TimerId>) {
        if let Some(timer) = timer.take() {
            let _cancelled = self.core.timers.cancel(timer);
        }
    }

    fn now(&self) -> Instant {
        let mut now = Instant::ORIGIN;
        contained(|| now = self.core.clock.now());
        now
    }

    /// Returns the wall-clock time in milliseconds since the Unix epoch, which is at least 1.
    fn wall_millis(&self) -> u64 {
        wall_millis(&*self.core.clock)
    }

    /// Runs the first step after opening: sets the age timer or signals termination, then requests a trim.
    pub(crate) fn start(&mut self, turn: &Turn<Self>) {
        match self.state {
            LedgerState::Opened => self.set_age_timer(turn),
            LedgerState::Terminated => self.core.close_tails(),
            _ => {}
        }
        self.request_trim(turn);
    }
}

/// The work that a step performs after it releases the queue lock.
enum Action {
    Complete(QueueItem),
    Send(OutgoingBatch),
    /// No queue item can be completed or sent.
    Idle {
        in_flight_batches: usize,
        unsent_entries: usize,
    },
}

impl Work for LedgerWriter {
    fn step(&mut self, turn: &Turn<Self>, _demand: Demand) -> Next {
        let capacity = self.remaining_capacity();
        // The send time is needed only for `append_timeout`, so avoid reading the clock otherwise.
        let needs_send_time = capacity.is_some() && self.options.append_timeout.is_some();
        let now = if needs_send_time { self.now() } else { Instant::ORIGIN };

        let mut queue = self.queue.lock();
        if let Some(event) = queue.events.pop_front() {
            drop(queue);
            contained(|| event(self, turn));
            return Next::Again;
        }

        // Handle completed batches first, so that nothing more is sent after a failure.
        let ready = queue.pop_ready(self.rejects_appends());
        if self.is_draining_rejected && ready.is_none() && queue.in_flight_batches == 0 {
            // The rejected batches have drained, so the next batch reuses their offsets.
            self.is_draining_rejected = false;
            self.send_offset = self.confirmed;
            self.sent_bytes = self.rollover.span.bytes();
            // Recompute the capacity, because the ledger may no longer be full.
            return Next::Again;
        }

        let can_send = !self.is_draining_rejected
            && !self.is_backing_off
            && !self.is_paused(queue.unsent_entries)
            && self.window_has_space(queue.in_flight_batches);
        let action = match (ready, capacity) {
            (Some(item), _) => Action::Complete(item),
            (None, Some(capacity)) if can_send => match queue.begin_send(capacity, now) {
                Some(outgoing) => Action::Send(outgoing),
                None => Action::Idle {
                    in_flight_batches: queue.in_flight_batches,
                    unsent_entries: queue.unsent_entries,
                },
            },
            _ => Action::Idle {
                in_flight_batches: queue.in_flight_batches,
                unsent_entries: queue.unsent_entries,
            },
        };
        drop(queue);

        match action {
            Action::Complete(QueueItem::Batch(batch, BatchState::Completed(result))) => {
                self.complete_batch(turn, batch, result.map_err(|error| *error));
            }
            Action::Complete(QueueItem::Batch(batch, _)) => self.fail_unsent_batch(batch),
            Action::Complete(QueueItem::Flush(callback)) => contained(callback),
            Action::Send(outgoing) => self.send_batch(turn, outgoing),
            Action::Idle { in_flight_batches, unsent_entries } => {
                return self.advance_state(turn, in_flight_batches, unsent_entries);
            }
        }
        Next::Again
    }

    fn panicked(&mut self, _turn: &Turn<Self>, panicked: Panicked<'_>) -> Recovery {
        // Panics in user code are caught before they get here. Retry the interrupted demand.
        Recovery::Contain(panicked.demand)
    }

    fn stranded(stranded: Stranded<Self>) {
        run_stranded(stranded.ownership);
    }
}

impl LedgerWriter {
    /// Returns `true` if unsent batches must be failed instead of sent.
    fn rejects_appends(&self) -> bool {
        !self.state.accepts_appends() || self.stop.is_set() || self.lifecycle.is_drain_timed_out()
    }

    /// Returns the remaining capacity of the current ledger, or `None` if it is full or not writable.
    fn remaining_capacity(&self) -> Option<LedgerCapacity> {
        if self.state != LedgerState::Opened || self.rejects_appends() || self.is_full() {
            return None;
        }

        let max_entries = self.options.max_entries_per_ledger;
        let max_bytes = self.options.max_bytes_per_ledger;
        let entries = self.entries_sent();

        // A ledger may grow past its limits until it reaches `min_roll_age`.
        let is_limited =
            self.options.min_roll_age.is_zero() && entries < max_entries && self.sent_bytes < max_bytes;
        Some(if is_limited {
            LedgerCapacity { entries: max_entries - entries, bytes: max_bytes - self.sent_bytes }
        } else {
            LedgerCapacity { entries: u64::MAX, bytes: u64::MAX }
        })
    }

    /// Returns `true` if the store's append window has space for another batch.
    fn window_has_space(&self, in_flight_batches: usize) -> bool {
        let store = self.factory.capabilities();
        in_flight_batches == 0
            || in_flight_batches < store.max_in_flight_batches
                && (store.max_in_flight_bytes == usize::MAX
                    || self.in_flight_bytes() < store.max_in_flight_bytes as u64)
    }

    /// Returns the size of the sent entries that are not confirmed yet, including per-entry overhead.
    fn in_flight_bytes(&self) -> u64 {
        let overhead = (self.send_offset - self.confirmed).cast_unsigned() * ENTRY_OVERHEAD as u64;
        self.sent_bytes.saturating_sub(self.rollover.span.bytes()) + overhead
    }

    /// Returns the number of entries sent to the current ledger.
    fn entries_sent(&self) -> u64 {
        (self.send_offset - self.rollover.span.base).cast_unsigned()
    }

    /// Returns `true` if the current ledger has reached a size limit and `min_roll_age`, or if it alone
    /// exceeds `retention_bytes`.
    fn is_full(&self) -> bool {
        (self.entries_sent() >= self.options.max_entries_per_ledger
            || self.sent_bytes >= self.options.max_bytes_per_ledger)
            && (self.options.min_roll_age.is_zero()
                || self.now().since(self.rollover.created_at) > self.options.min_roll_age)
            || self.exceeds_retention()
    }

    /// Advances a pending close, rollover or termination when the queue has no work.
    ///
    /// Returns [`Next::Idle`] if none of them can make progress.
    fn advance_state(&mut self, turn: &Turn<Self>, in_flight_batches: usize, unsent_entries: usize) -> Next {
        if self.is_ready_to_close() {
            // Persist the cursors' acknowledgements before closing.
            if !self.start_final_flush(turn) {
                self.close_now(turn);
            }
            return Next::Again;
        }

        match self.state {
            LedgerState::Opened if self.is_draining_rejected || !self.is_full() => {
                self.schedule_reclaim(turn);
                return Next::Idle;
            }
            LedgerState::Opened => {
                self.transition(StateEvent::Roll);
            }
            LedgerState::ClosingLedger if in_flight_batches == 0 && !self.rollover.has_pending_request() => {
                self.close_ledger(turn);
            }
            LedgerState::ClosedLedger if unsent_entries > 0 && !self.is_backing_off => {
                self.create_ledger(turn);
            }
            LedgerState::Terminated if in_flight_batches == 0 && self.lifecycle.is_terminate_pending() => {
                self.close_ledger_for_terminate(turn);
            }
            _ => return Next::Idle,
        }
        Next::Again
    }
}
