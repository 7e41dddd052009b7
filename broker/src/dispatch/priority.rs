//! Pauses a topic's writes while its dispatcher is the bottleneck.
//!
//! Before a read for which consumers have permits, the dispatcher pauses the topic's writes if more than
//! [`PAUSE_ABOVE`] entries are unread, unless:
//!
//! - it has not been at the tail for [`TAILING_PERIOD`], so the subscription is catching up;
//! - it has spent over nine tenths of the time since then waiting for permits or for storage;
//! - the callbacks of the last delivery took longer than its own work;
//! - slow callbacks of any subscription have recently occupied its thread: see [`CALLBACK_DEBT`].
//!
//! The pause ends when one of these applies, at the tail, when permits run out, or at the ledger's limit.

use std::cell::Cell;
use std::time::Duration;

use folio_ledger::WritePause;
use folio_sync::time::Instant;

use super::DispatchState;
use crate::backlog::{PAUSE_ABOVE, TAIL_ENTRIES, TAILING_PERIOD};

/// Time that the callbacks of one delivery may take without adding to the debt, enough to wake a thread.
const CALLBACK_ALLOWANCE: Duration = Duration::from_micros(50);
/// Limit of the debt, so that priority returns soon after a slow consumer has left.
const MAX_CALLBACK_DEBT: Duration = Duration::from_millis(100);

folio_sync::thread_local! {
    /// Time that this thread has spent in callbacks, less four times the dispatch work that it did since.
    ///
    /// The factor leaves room for preemption, which is likely when a callback wakes a thread. A thread that runs
    /// dispatchers inline has a debt of its own.
    static CALLBACK_DEBT: Cell<Duration> = Cell::new(Duration::ZERO);
}

/// Returns `true` if slow consumer callbacks have recently occupied the current thread.
pub(crate) fn has_callback_debt() -> bool {
    CALLBACK_DEBT.try_with(Cell::get).is_ok_and(|debt| !debt.is_zero())
}

/// Decides when a dispatcher pauses its topic's writes.
pub(super) enum DispatchPriority {
    /// The subscription has not been at the tail recently.
    CatchingUp,
    /// Everything is read, and the next entry wakes the dispatcher.
    Waiting,
    Tailing(Tailing),
}

/// The timings of a subscription that was recently at the tail.
pub(super) struct Tailing {
    at_tail: Instant,
    /// Time spent idle with unread entries since `at_tail`, up to `idle_since`.
    waited: Duration,
    idle_since: Option<Instant>,
    /// When the dispatcher started to issue a read, or to process its result. Other jobs may run in between.
    busy_since: Option<Instant>,
    /// How long it took to issue the current read, which includes a cache hit.
    read_time: Duration,
    /// Whether the last delivery was timed, and its callbacks were no slower than the dispatcher.
    has_fast_callbacks: bool,
    pause: Option<WritePause>,
}

impl Tailing {
    fn new(at_tail: Instant) -> Self {
        Self {
            at_tail,
            waited: Duration::ZERO,
            idle_since: None,
            busy_since: None,
            read_time: Duration::ZERO,
            has_fast_callbacks: false,
            pause: None,
        }
    }

    fn resume(&mut self, now: Instant) {
        self.waited += self.idle_since.take().map_or(Duration::ZERO, |since| now.since(since));
        self.busy_since = Some(now);
    }
}

impl DispatchPriority {
    /// Starts or ends the pause before a read of new entries, and notes the time of that read.
    pub(super) fn before_read(&mut self, state: &DispatchState) {
        let (unread, now) = (state.cursor.unread(), state.clock.now());
        state.note_read(now);
        if unread <= TAIL_ENTRIES || matches!(self, Self::Waiting) {
            *self = Self::Tailing(Tailing::new(now));
        }
        let Self::Tailing(tailing) = self else { return };
        let elapsed = now.since(tailing.at_tail);
        if elapsed > TAILING_PERIOD {
            *self = Self::CatchingUp;
            return;
        }
        tailing.resume(now);
        if has_callback_debt() || !tailing.has_fast_callbacks || tailing.waited * 10 > elapsed * 9 {
            tailing.pause = None;
        } else if tailing.pause.is_none() && unread > PAUSE_ABOVE {
            state.counters.write_pauses.add(1);
            tailing.pause = Some(state.cursor.pause_writes());
        }
    }

    /// Records that the read has been issued.
    pub(super) fn after_read(&mut self, state: &DispatchState) {
        if let Self::Tailing(tailing) = self
            && let Some(since) = tailing.busy_since.take()
        {
            tailing.read_time = state.clock.now().since(since);
        }
    }

    /// Runs `deliver`, which calls the consumers, and compares its duration with the dispatcher's work.
    ///
    /// Its argument is the current time.
    pub(super) fn time_delivery<R>(
        &mut self,
        state: &DispatchState,
        deliver: impl FnOnce(Instant) -> R,
    ) -> R {
        let start = state.clock.now();
        let result = deliver(start);
        let (in_callbacks, mut own) = (state.clock.now().since(start), Duration::ZERO);
        if let Self::Tailing(tailing) = self
            && let Some(since) = tailing.busy_since.take()
        {
            own = std::mem::take(&mut tailing.read_time) + start.since(since);
            tailing.has_fast_callbacks = in_callbacks <= own;
        }
        // A thread that is exiting has no debt to track.
        let _updated = CALLBACK_DEBT.try_with(|debt| {
            let total = debt.get().saturating_add(in_callbacks.saturating_sub(CALLBACK_ALLOWANCE));
            debt.set(total.saturating_sub(own.saturating_mul(4)).min(MAX_CALLBACK_DEBT));
        });
        result
    }

    /// Starts counting time as waiting. A pause continues, because a read may need the ledger's worker.
    pub(super) fn start_wait(&mut self, state: &DispatchState) {
        if let Self::Tailing(tailing) = self {
            tailing.busy_since = None;
            tailing.idle_since.get_or_insert_with(|| state.clock.now());
        }
    }

    /// Records that the dispatcher starts to process the result of a read.
    pub(super) fn on_result(&mut self, state: &DispatchState) {
        if let Self::Tailing(tailing) = self {
            tailing.resume(state.clock.now());
        }
    }

    /// Ends the pause, because there is nothing to read or the consumers cannot take new entries.
    pub(super) fn on_idle(&mut self, state: &DispatchState) {
        if state.cursor.unread() == 0 {
            *self = Self::Waiting;
            return;
        }
        if matches!(self, Self::Waiting) {
            *self = Self::Tailing(Tailing::new(state.clock.now()));
        }
        self.end_pause();
        self.start_wait(state);
    }

    /// Ends the pause, because the dispatcher does something other than reading new entries.
    pub(super) fn end_pause(&mut self) {
        if let Self::Tailing(tailing) = self {
            tailing.pause = None;
        }
    }
}
