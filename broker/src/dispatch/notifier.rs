//! Wakes a dispatcher on behalf of the ledger and timers.

use std::time::Duration;

use folio_sync::timers::Timers;
use folio_sync::{Arc, Executor, Mutex};
use folio_turn::{Demand, Turn};

use crate::dispatch::{Dispatcher, ENTRIES, demand};
use crate::util::retry::{Backoff, schedule};

/// Initial and maximum delay before a turn that the executor rejected is scheduled again.
const RESCHEDULE_DELAYS: [Duration; 2] = [Duration::from_millis(1), Duration::from_secs(1)];

/// A handle that wakes a dispatcher, but does not keep it alive after the subscription is closed.
///
/// Both locks are held only briefly.
pub(crate) struct Notifier {
    /// The dispatcher to wake. `None` before the subscription opens and after it closes.
    target: Mutex<Option<Target>>,
    retry: Mutex<RetryState>,
}

/// A dispatcher and the executor that runs it.
#[derive(Clone)]
struct Target {
    turn: Turn<Dispatcher>,
    executor: Arc<dyn Executor>,
}

/// The state of the timer that reschedules a rejected turn.
struct RetryState {
    is_scheduled: bool,
    backoff: Backoff,
}

impl Notifier {
    /// Creates a notifier that is not attached to a dispatcher.
    pub(crate) fn new() -> Self {
        let [initial, max] = RESCHEDULE_DELAYS;
        let retry = RetryState { is_scheduled: false, backoff: Backoff::new(initial, max) };
        Self { target: Mutex::new(None), retry: Mutex::new(retry) }
    }

    pub(crate) fn attach(&self, turn: Turn<Dispatcher>, executor: Arc<dyn Executor>) {
        let previous = self.target.lock().replace(Target { turn, executor });
        drop(previous);
    }

    /// Releases the dispatcher. Later notifications do nothing.
    pub(crate) fn detach(&self) {
        let target = self.target.lock().take();
        drop(target);
    }

    /// Records demand for the dispatcher and schedules it. Does nothing if detached.
    pub(crate) fn notify(&self, flags: Demand) {
        let target = self.target.lock().clone();
        if let Some(Target { turn, executor }) = target {
            demand(&turn, &*executor, flags);
        }
    }

    /// Sets a timer that schedules a rejected turn again. The caller must have released the turn.
    ///
    /// If the timer cannot be set, the next demand schedules the turn.
    pub(crate) fn reschedule_later(notifier: &Arc<Self>, timers: &dyn Timers) {
        let delay = {
            let mut retry = notifier.retry.lock();
            if std::mem::replace(&mut retry.is_scheduled, true) {
                // The existing timer clears this flag before it checks the turn, so no wake-up is lost.
                return;
            }
            retry.backoff.next_delay()
        };
        let timer_notifier = Arc::clone(notifier);
        if schedule(timers, delay, move || timer_notifier.reschedule()).is_none() {
            notifier.retry.lock().is_scheduled = false;
        }
    }

    fn reschedule(&self) {
        self.retry.lock().is_scheduled = false;
        let target = self.target.lock().clone();
        let Some(Target { turn, executor }) = target else { return };
        // Record demand, because a turn that was rejected while yielding has work left but no demand.
        if turn.record(ENTRIES).must_run()
            && let Err(stranded) = turn.schedule(&*executor)
        {
            stranded.settle();
        } else {
            self.retry.lock().backoff.reset();
        }
    }
}
