//! The owner of a managed ledger: it alone changes what state that is in, step by step, one at a time.
//!
//! All that happens comes to it through the line: appends, answers of the stores, timers, requests. So nothing here is locked, and nothing that one step
//! leaves half done is seen by another. What is asked of a store carries a number, and its answer is taken only while it is the one that is waited for: what
//! comes too late changes nothing but to be cleaned up.

mod change;
mod commit;
mod cursors;
mod delete;
mod delete_all;
mod end;
mod reclaim;
mod rescued;
mod roll;
mod saves;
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

use self::commit::Register;
use self::end::Ending;
use self::reclaim::Reclaim;
use self::roll::Rolling;
use self::saves::Saves;
use super::core::Core;
use super::factory::LedgerFactory;
use super::line::{Fits, Item, Line, Sending, State, go_on, post};
use super::options::LedgerOptions;
use super::record::Record;
use super::state::{Cause, LedgerState};
use super::wall_millis;
use crate::append::{AppendSink, Stop};
use crate::cursor::CursorCore;
use crate::storage::{self, StoreError};

pub(crate) use self::delete::{Retries, delete_ledger};

/// The state of the turn.
pub(crate) struct Owner<T: Send + 'static> {
    pub(crate) core: Arc<Core>,
    sink: Arc<dyn AppendSink<T>>,
    stop: Stop,
    pub(crate) line: Arc<Mutex<Line<T>>>,
    factory: LedgerFactory,
    options: Arc<LedgerOptions>,
    state: LedgerState,
    /// None before something was cached.
    inserter: Option<EntryInserter<Bytes>>,
    /// The offset of the first entry that is not sent.
    sent: i64,
    /// How many bytes of payload were sent to the ledger that is open.
    sent_bytes: u64,
    /// The offset of the first entry that is not confirmed.
    confirmed: i64,
    /// Storage had no room; what was sent behind that is not kept either.
    refused: bool,
    /// Cursors to tell; empty between steps.
    waiting: Vec<Arc<CursorCore>>,
    rolling: Rolling,
    /// Allocated on first use, to keep idle managed ledgers small.
    reclaim: Option<Box<Reclaim>>,
    register: Register,
    /// Ledgers that an earlier release left unlisted. They are deleted only with the managed ledger.
    unlisted: Box<[i64]>,
    saves: Saves,
    ending: Ending,
    /// Fires when an append has had its time.
    append_alarm: Option<TimerId>,
    /// Fires when a ledger has been kept long enough.
    retention_alarm: Option<TimerId>,
    trim_is_wanted: bool,
    /// From where cursors began before the last trim.
    trimmed_before: i64,
    /// The last number that something was asked with.
    asked: u64,
}

impl<T: Send + 'static> Owner<T> {
    /// Of a ledger that is open; what its record says is written, in this version.
    pub(crate) fn new(
        core: Arc<Core>,
        (sink, stop): (Arc<dyn AppendSink<T>>, Stop),
        factory: LedgerFactory,
        options: Arc<LedgerOptions>,
        (record, version): (Record, u64),
        unlisted: Vec<i64>,
    ) -> Self {
        let confirmed = core.confirmed();
        let last = Arc::clone(core.segments.lock().last());
        Self {
            sink,
            stop,
            line: Arc::new(Mutex::new(Line::new())),
            factory,
            unlisted: unlisted.into(),
            reclaim: None,
            state: core.state(),
            inserter: None,
            sent: confirmed,
            sent_bytes: 0,
            confirmed,
            refused: false,
            waiting: Vec::new(),
            rolling: Rolling::new(last, core.clock.now()),
            ending: Ending::of(record.terminated),
            register: Register::new(record, version),
            saves: Saves::default(),
            append_alarm: None,
            retention_alarm: None,
            trim_is_wanted: false,
            trimmed_before: 0,
            asked: 0,
            options,
            core,
        }
    }

    /// Changes the state, if this does.
    fn go(&mut self, cause: Cause) -> bool {
        let Some(to) = self.state.after(cause) else { return false };
        self.state = to;
        // Relaxed: see where it is read.
        self.core.state.store(to as u8, Ordering::Relaxed);
        true
    }

    /// A number that nothing was asked with before.
    fn ask(&mut self) -> u64 {
        self.asked += 1;
        self.asked
    }

    /// What a store answers comes here, whatever it is.
    fn answer<A: Send + 'static>(
        &self,
        turn: &Turn<Self>,
        then: impl FnOnce(&mut Self, &Turn<Self>, Result<A, StoreError>) + Send + 'static,
    ) -> storage::Done<A> {
        let (line, turn, worker) = (Arc::clone(&self.line), turn.clone(), Arc::clone(&self.core.worker));
        storage::Done::new(move |answer| {
            post(&line, &turn, &*worker, Box::new(move |owner, turn| then(owner, turn, answer)));
        })
    }

    /// Has something done after some time; without a timer it is not.
    fn alarm(
        &self,
        turn: &Turn<Self>,
        delay: Duration,
        then: impl FnOnce(&mut Self, &Turn<Self>) + Send + 'static,
    ) -> Option<TimerId> {
        let (line, turn, worker) = (Arc::clone(&self.line), turn.clone(), Arc::clone(&self.core.worker));
        let job = Job::new(move || post(&line, &turn, &*worker, Box::new(then)));
        self.core.timers.once(delay, job).ok()
    }

    fn cancel(&self, alarm: &mut Option<TimerId>) {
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
    fn wall(&self) -> u64 {
        wall_millis(&*self.core.clock)
    }

    /// Begins: sets the timers of the ledger that was opened.
    pub(crate) fn began(&mut self, turn: &Turn<Self>) {
        match self.state {
            LedgerState::Opened => self.set_age_alarm(turn),
            LedgerState::Terminated => self.core.end(),
            _ => {}
        }
        self.trim(turn);
    }
}

/// What to do next.
enum Do<T: Send + 'static> {
    Item(Item<T>),
    Send(Sending),
    /// Nothing of the line; so many batches are on their way, and entries gather.
    Rest {
        sent: usize,
        gathering: usize,
    },
}

impl<T: Send + 'static> Work for Owner<T> {
    fn step(&mut self, turn: &Turn<Self>, _demand: Demand) -> Next {
        let fits = self.fits();
        // It is not known when an append is sent unless somebody asks how long it takes.
        let asks = fits.is_some() && self.options.append_timeout.is_some();
        let now = if asks { self.now() } else { Instant::ORIGIN };
        let mut line = self.line.lock();
        if let Some(event) = line.events.pop_front() {
            drop(line);
            contained(|| event(self, turn));
            return Next::Again;
        }
        // What is answered comes first: after a failure nothing more is sent.
        let taken = line.take(self.fails_appends());
        if self.refused && taken.is_none() && line.sent == 0 {
            // Nothing is behind what was refused any more: what comes has its place.
            self.refused = false;
            self.sent = self.confirmed;
            self.sent_bytes = self.rolling.segment.bytes();
            // There is room for that again, in a ledger that was full.
            return Next::Again;
        }
        let next = match (taken, fits) {
            (Some(item), _) => Do::Item(item),
            (None, Some(fits)) if !self.refused => match line.next_to_send(fits, now) {
                Some(sending) => Do::Send(sending),
                None => Do::Rest { sent: line.sent, gathering: line.gathering },
            },
            _ => Do::Rest { sent: line.sent, gathering: line.gathering },
        };
        drop(line);
        match next {
            Do::Item(Item::Batch(batch, State::Answered(answer))) => {
                self.settle(batch, answer.map_err(|error| *error));
            }
            Do::Item(Item::Batch(batch, _)) => self.fail(batch),
            Do::Item(Item::Call(call)) => contained(call),
            Do::Send(sending) => self.send(turn, sending),
            Do::Rest { sent, gathering } => return self.go_on(turn, sent, gathering),
        }
        Next::Again
    }

    fn panicked(&mut self, _turn: &Turn<Self>, panicked: Panicked<'_>) -> Recovery {
        // User code never panics here: what had been asked is asked again.
        Recovery::Contain(panicked.demand)
    }

    fn stranded(stranded: Stranded<Self>) {
        go_on(stranded.ownership);
    }
}

impl<T: Send + 'static> Owner<T> {
    /// Whether what was not sent is not going to be.
    fn fails_appends(&self) -> bool {
        !self.state.takes_appends() || self.stop.is_set() || self.ending.is_late()
    }

    /// How much more goes into the ledger that is open; none if it is full, or there is none.
    fn fits(&self) -> Option<Fits> {
        if self.state != LedgerState::Opened || self.fails_appends() || self.is_full() {
            return None;
        }
        let (most, bytes) = (self.options.max_entries_per_ledger, self.options.max_bytes_per_ledger);
        let entries = self.entries_sent();
        // One that is not closed though it has as much as it may goes on to grow.
        let is_limited = self.options.min_roll_age.is_zero() && entries < most && self.sent_bytes < bytes;
        Some(if is_limited {
            Fits { entries: most - entries, bytes: bytes - self.sent_bytes }
        } else {
            Fits { entries: u64::MAX, bytes: u64::MAX }
        })
    }

    /// How many entries were sent to the ledger that is open.
    fn entries_sent(&self) -> u64 {
        (self.sent - self.rolling.segment.base).cast_unsigned()
    }

    /// Whether the ledger that is open has as much as it may, and is old enough.
    fn is_full(&self) -> bool {
        (self.entries_sent() >= self.options.max_entries_per_ledger
            || self.sent_bytes >= self.options.max_bytes_per_ledger)
            && (self.options.min_roll_age.is_zero()
                || self.now().since(self.rolling.made_at) > self.options.min_roll_age)
            || self.exceeds_retention()
    }

    /// Does what waits for the line to be so, if anything does.
    fn go_on(&mut self, turn: &Turn<Self>, sent: usize, gathering: usize) -> Next {
        if self.is_to_close() {
            // What was deleted until now is kept.
            if !self.save_all(turn) {
                self.close_now(turn);
            }
            return Next::Again;
        }
        match self.state {
            LedgerState::Opened if self.refused || !self.is_full() => {
                self.schedule_reclaim(turn);
                return Next::Idle;
            }
            LedgerState::Opened => {
                self.go(Cause::Roll);
            }
            LedgerState::ClosingLedger if sent == 0 && !self.rolling.is_asked() => self.close_ledger(turn),
            LedgerState::ClosedLedger if gathering > 0 => self.create_ledger(turn),
            LedgerState::Terminated if sent == 0 && self.ending.is_to_begin() => self.end_ledger(turn),
            _ => return Next::Idle,
        }
        Next::Again
    }
}
