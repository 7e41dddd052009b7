//! What the ledger and timers tell a dispatcher through.

use std::time::Duration;

use folio_sync::timers::Timers;
use folio_sync::{Arc, Executor, Mutex};
use folio_turn::{Demand, Turn};

use crate::dispatch::{Dispatcher, ENTRIES, demand};
use crate::util::retry::{Backoff, schedule};

/// A turn that the executor did not take is offered again after so long, at first and at most.
const RESCHEDULE_DELAYS: [Duration; 2] = [Duration::from_millis(1), Duration::from_secs(1)];

/// The way to a dispatcher: whoever has only this does not keep it alive once the subscription has ended.
pub(crate) struct Notifier {
    /// Locked for a look only, as what is below.
    target: Mutex<Option<Target>>,
    retry: Mutex<RetryState>,
}

/// The dispatcher, and where it runs.
#[derive(Clone)]
struct Target {
    turn: Turn<Dispatcher>,
    executor: Arc<dyn Executor>,
}

/// Whether a timer is set for a turn that the executor did not take, and how long the next one is.
struct RetryState {
    is_scheduled: bool,
    backoff: Backoff,
}

impl Notifier {
    /// Nobody to tell yet.
    pub(crate) fn new() -> Self {
        let [first, most] = RESCHEDULE_DELAYS;
        let again = RetryState { is_scheduled: false, backoff: Backoff::new(first, most) };
        Self { target: Mutex::new(None), retry: Mutex::new(again) }
    }

    pub(crate) fn attach(&self, turn: Turn<Dispatcher>, executor: Arc<dyn Executor>) {
        let before = self.target.lock().replace(Target { turn, executor });
        drop(before);
    }

    /// Tells nobody any more.
    pub(crate) fn detach(&self) {
        let target = self.target.lock().take();
        drop(target);
    }

    /// Leaves demand, if there still is a dispatcher.
    pub(crate) fn notify(&self, what: Demand) {
        let target = self.target.lock().clone();
        if let Some(Target { turn, executor }) = target {
            demand(&turn, &*executor, what);
        }
    }

    /// Has the turn, which nobody owns, offered to the executor again later. If no timer can be set, the next demand does it.
    pub(crate) fn reschedule_later(notifier: &Arc<Self>, timers: &dyn Timers) {
        let delay = {
            let mut again = notifier.retry.lock();
            if std::mem::replace(&mut again.is_scheduled, true) {
                // What the timer runs takes this mark back first, and then looks at the turn.
                return;
            }
            again.backoff.next()
        };
        let offers = Arc::clone(notifier);
        if schedule(timers, delay, move || offers.reschedule()).is_none() {
            notifier.retry.lock().is_scheduled = false;
        }
    }

    fn reschedule(&self) {
        self.retry.lock().is_scheduled = false;
        let target = self.target.lock().clone();
        let Some(Target { turn, executor }) = target else { return };
        // A turn that could not yield has no demand, though it has more to do.
        if turn.record(ENTRIES).must_run()
            && let Err(stranded) = turn.schedule(&*executor)
        {
            stranded.settle();
        } else {
            self.retry.lock().backoff.reset();
        }
    }
}
