//! The owner of a managed ledger: it alone changes what state that is in, step by step, one at a time.
//!
//! All that happens comes to it through the line: appends, answers of the stores, timers, requests. So nothing here is locked, and nothing that one step
//! leaves half done is seen by another. What is asked of a store carries a number, and its answer is taken only while it is the one that is waited for: what
//! comes too late changes nothing but to be cleaned up.

mod commit;
mod cursor_writes;
mod cursors;
mod delete;
mod delete_all;
mod lifecycle;
mod metadata_op;
mod reclaim;
mod rescued;
mod roll;
mod send;
mod trim;

use std::time::Duration;

use bytes::Bytes;
use folio_cache::EntryInserter;
use folio_sync::atomic::Ordering;
use folio_sync::time::Instant;
use folio_sync::timers::TimerId;
use folio_sync::unwind::contained;
use folio_sync::{Arc, Job, Mutex};
use folio_turn::{Demand, Next, Panicked, Recovery, Stranded, Turn, Work};

use self::commit::MetadataWriter;
use self::cursor_writes::CursorWrites;
use self::lifecycle::Lifecycle;
use self::reclaim::ReclaimState;
use self::roll::Rollover;
use super::core::LedgerCore;
use super::factory::LedgerFactory;
use super::options::LedgerOptions;
use super::record::LedgerRecord;
use super::state::{LedgerState, StateEvent};
use super::wall_millis;
use super::write_queue::{
    BatchState, LedgerCapacity, OutgoingBatch, QueueItem, WriteQueue, post, run_stranded,
};
use crate::append::{AppendSink, StopFlag};
use crate::cursor::CursorCore;
use crate::storage::{self, StoreError};

pub(crate) use self::delete::{DeletionTracker, delete_ledger};

/// The state of the turn.
pub(crate) struct LedgerWriter<T: Send + 'static> {
    pub(crate) core: Arc<LedgerCore>,
    sink: Arc<dyn AppendSink<T>>,
    stop: StopFlag,
    pub(crate) queue: Arc<Mutex<WriteQueue<T>>>,
    factory: LedgerFactory,
    options: Arc<LedgerOptions>,
    state: LedgerState,
    /// None before something was cached.
    inserter: Option<EntryInserter<Bytes>>,
    /// The offset of the first entry that is not sent.
    send_offset: i64,
    /// How many bytes of payload were sent to the ledger that is open.
    sent_bytes: u64,
    /// The offset of the first entry that is not confirmed.
    confirmed: i64,
    /// Storage had no room; what was sent behind that is not kept either.
    is_draining_rejected: bool,
    /// Cursors to tell; empty between steps.
    cursors_to_notify: Vec<Arc<CursorCore>>,
    rollover: Rollover,
    /// Allocated on first use, to keep idle managed ledgers small.
    reclaim: Option<Box<ReclaimState>>,
    metadata_writer: MetadataWriter,
    /// Ledgers that an earlier release left unlisted. They are deleted only with the managed ledger.
    unlisted: Box<[i64]>,
    cursor_writes: CursorWrites,
    lifecycle: Lifecycle,
    /// Fires when an append has had its time.
    append_timer: Option<TimerId>,
    /// Fires when a ledger has been kept long enough.
    retention_timer: Option<TimerId>,
    is_trim_queued: bool,
    /// From where cursors began before the last trim.
    previous_trim_offset: i64,
    /// The last number that something was asked with.
    last_request_id: u64,
}

impl<T: Send + 'static> LedgerWriter<T> {
    /// Of a ledger that is open; what its record says is written, in this version.
    pub(crate) fn new(
        core: Arc<LedgerCore>,
        (sink, stop): (Arc<dyn AppendSink<T>>, StopFlag),
        factory: LedgerFactory,
        options: Arc<LedgerOptions>,
        (record, version): (LedgerRecord, u64),
        unlisted: Vec<i64>,
    ) -> Self {
        let confirmed = core.confirmed();
        let last = Arc::clone(core.spans.lock().last());
        Self {
            sink,
            stop,
            queue: Arc::new(Mutex::new(WriteQueue::new())),
            factory,
            unlisted: unlisted.into(),
            reclaim: None,
            state: core.state(),
            inserter: None,
            send_offset: confirmed,
            sent_bytes: 0,
            confirmed,
            is_draining_rejected: false,
            cursors_to_notify: Vec::new(),
            rollover: Rollover::new(last, core.clock.now()),
            lifecycle: Lifecycle::new(record.terminated),
            metadata_writer: MetadataWriter::new(record, version),
            cursor_writes: CursorWrites::default(),
            append_timer: None,
            retention_timer: None,
            is_trim_queued: false,
            previous_trim_offset: 0,
            last_request_id: 0,
            options,
            core,
        }
    }

    /// Changes the state, if this does.
    fn transition(&mut self, cause: StateEvent) -> bool {
        let Some(to) = self.state.next_state(cause) else { return false };
        self.state = to;
        // Relaxed: see where it is read.
        self.core.state.store(to as u8, Ordering::Relaxed);
        true
    }

    /// A number that nothing was asked with before.
    fn next_request_id(&mut self) -> u64 {
        self.last_request_id += 1;
        self.last_request_id
    }

    /// What a store answers comes here, whatever it is.
    fn store_callback<A: Send + 'static>(
        &self,
        turn: &Turn<Self>,
        then: impl FnOnce(&mut Self, &Turn<Self>, Result<A, StoreError>) + Send + 'static,
    ) -> storage::Done<A> {
        let (line, turn, worker) = (Arc::clone(&self.queue), turn.clone(), Arc::clone(&self.core.worker));
        storage::Done::new(move |answer| {
            post(&line, &turn, &*worker, Box::new(move |owner, turn| then(owner, turn, answer)));
        })
    }

    /// Has something done after some time; without a timer it is not.
    fn set_timer(
        &self,
        turn: &Turn<Self>,
        delay: Duration,
        then: impl FnOnce(&mut Self, &Turn<Self>) + Send + 'static,
    ) -> Option<TimerId> {
        let (line, turn, worker) = (Arc::clone(&self.queue), turn.clone(), Arc::clone(&self.core.worker));
        let job = Job::new(move || post(&line, &turn, &*worker, Box::new(then)));
        self.core.timers.once(delay, job).ok()
    }

    fn cancel_timer(&self, alarm: &mut Option<TimerId>) {
        if let Some(alarm) = alarm.take() {
            let _unrun = self.core.timers.cancel(alarm);
        }
    }

    fn now(&self) -> Instant {
        let mut now = Instant::ORIGIN;
        contained(|| now = self.core.clock.now());
        now
    }

    /// The time of day, in milliseconds since 1970; at least 1.
    fn wall_millis(&self) -> u64 {
        wall_millis(&*self.core.clock)
    }

    /// Begins: sets the timers of the ledger that was opened.
    pub(crate) fn start(&mut self, turn: &Turn<Self>) {
        match self.state {
            LedgerState::Opened => self.set_age_timer(turn),
            LedgerState::Terminated => self.core.close_tails(),
            _ => {}
        }
        self.request_trim(turn);
    }
}

/// What to do next.
enum Action<T: Send + 'static> {
    Complete(QueueItem<T>),
    Send(OutgoingBatch),
    /// Nothing of the line; so many batches are on their way, and entries gather.
    Idle {
        in_flight_batches: usize,
        unsent_entries: usize,
    },
}

impl<T: Send + 'static> Work for LedgerWriter<T> {
    fn step(&mut self, turn: &Turn<Self>, _demand: Demand) -> Next {
        let fits = self.remaining_capacity();
        // It is not known when an append is sent unless somebody asks how long it takes.
        let asks = fits.is_some() && self.options.append_timeout.is_some();
        let now = if asks { self.now() } else { Instant::ORIGIN };
        let mut line = self.queue.lock();
        if let Some(event) = line.events.pop_front() {
            drop(line);
            contained(|| event(self, turn));
            return Next::Again;
        }
        // What is answered comes first: after a failure nothing more is sent.
        let taken = line.pop_ready(self.rejects_appends());
        if self.is_draining_rejected && taken.is_none() && line.in_flight_batches == 0 {
            // Nothing is behind what was refused any more: what comes has its place.
            self.is_draining_rejected = false;
            self.send_offset = self.confirmed;
            self.sent_bytes = self.rollover.span.bytes();
            // There is room for that again, in a ledger that was full.
            return Next::Again;
        }
        let next = match (taken, fits) {
            (Some(item), _) => Action::Complete(item),
            (None, Some(fits)) if !self.is_draining_rejected => match line.begin_send(fits, now) {
                Some(sending) => Action::Send(sending),
                None => Action::Idle {
                    in_flight_batches: line.in_flight_batches,
                    unsent_entries: line.unsent_entries,
                },
            },
            _ => Action::Idle {
                in_flight_batches: line.in_flight_batches,
                unsent_entries: line.unsent_entries,
            },
        };
        drop(line);
        match next {
            Action::Complete(QueueItem::Batch(batch, BatchState::Completed(answer))) => {
                self.complete_batch(batch, answer.map_err(|error| *error));
            }
            Action::Complete(QueueItem::Batch(batch, _)) => self.fail_unsent_batch(batch),
            Action::Complete(QueueItem::Flush(call)) => contained(call),
            Action::Send(sending) => self.send_batch(turn, sending),
            Action::Idle { in_flight_batches: sent, unsent_entries: gathering } => {
                return self.advance_state(turn, sent, gathering);
            }
        }
        Next::Again
    }

    fn panicked(&mut self, _turn: &Turn<Self>, panicked: Panicked<'_>) -> Recovery {
        // User code never panics here: what had been asked is asked again.
        Recovery::Contain(panicked.demand)
    }

    fn stranded(stranded: Stranded<Self>) {
        run_stranded(stranded.ownership);
    }
}

impl<T: Send + 'static> LedgerWriter<T> {
    /// Whether what was not sent is not going to be.
    fn rejects_appends(&self) -> bool {
        !self.state.accepts_appends() || self.stop.is_set() || self.lifecycle.is_drain_timed_out()
    }

    /// How much more goes into the ledger that is open; none if it is full, or there is none.
    fn remaining_capacity(&self) -> Option<LedgerCapacity> {
        if self.state != LedgerState::Opened || self.rejects_appends() || self.is_full() {
            return None;
        }
        let (most, bytes) = (self.options.max_entries_per_ledger, self.options.max_bytes_per_ledger);
        let entries = self.entries_sent();
        // One that is not closed though it has as much as it may goes on to grow.
        let is_limited = self.options.min_roll_age.is_zero() && entries < most && self.sent_bytes < bytes;
        Some(if is_limited {
            LedgerCapacity { entries: most - entries, bytes: bytes - self.sent_bytes }
        } else {
            LedgerCapacity { entries: u64::MAX, bytes: u64::MAX }
        })
    }

    /// How many entries were sent to the ledger that is open.
    fn entries_sent(&self) -> u64 {
        (self.send_offset - self.rollover.span.base).cast_unsigned()
    }

    /// Whether the ledger that is open has as much as it may, and is old enough.
    fn is_full(&self) -> bool {
        (self.entries_sent() >= self.options.max_entries_per_ledger
            || self.sent_bytes >= self.options.max_bytes_per_ledger)
            && (self.options.min_roll_age.is_zero()
                || self.now().since(self.rollover.created_at) > self.options.min_roll_age)
            || self.exceeds_retention()
    }

    /// Does what waits for the line to be so, if anything does.
    fn advance_state(&mut self, turn: &Turn<Self>, sent: usize, gathering: usize) -> Next {
        if self.is_ready_to_close() {
            // What was deleted until now is kept.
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
            LedgerState::ClosingLedger if sent == 0 && !self.rollover.has_pending_request() => {
                self.close_ledger(turn)
            }
            LedgerState::ClosedLedger if gathering > 0 => self.create_ledger(turn),
            LedgerState::Terminated if sent == 0 && self.lifecycle.is_terminate_pending() => {
                self.close_ledger_for_terminate(turn)
            }
            _ => return Next::Idle,
        }
        Next::Again
    }
}
