//! A time limit that catches blocking which `watch_for_blocking` cannot detect.

use std::time::Duration;

use super::Blocked;
use crate::timers::{ThreadTimers, TimerId, Timers};
use crate::{Arc, Job, Mutex};

/// Reports callbacks that are still running after a time limit.
pub(super) struct Watchdog {
    limit: Duration,
    timers: ThreadTimers,
}

/// A guard that times one callback until dropped.
pub(super) struct Watch<'a> {
    watchdog: &'a Watchdog,
    timer: TimerId,
    /// Whether the callback has returned. Locked while reporting, so no report follows the guard's drop.
    returned: Arc<Mutex<bool>>,
}

impl Watchdog {
    pub(super) fn new(limit: Duration) -> Self {
        Self { limit, timers: ThreadTimers::builder().thread_name("folio-watchdog").build() }
    }

    /// Starts timing a callback and returns the guard. `report` is called at most once, on another thread.
    pub(super) fn begin(&self, report: impl FnOnce(Blocked) + Send + 'static) -> Watch<'_> {
        let returned = Arc::new(Mutex::new(false));
        let watched = Arc::clone(&returned);
        let overdue = Job::new(move || {
            let returned = watched.lock();
            if !*returned {
                report(Blocked { call: Blocked::OVERDUE });
            }
        });
        let timer = self.timers.once(self.limit, overdue).expect("failed to spawn the watchdog thread");
        Watch { watchdog: self, timer, returned }
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        // No `Watch` is alive, so the timer thread is idle. Join it so that it does not outlive the test.
        drop(self.timers.shutdown());
    }
}

impl Drop for Watch<'_> {
    fn drop(&mut self) {
        *self.returned.lock() = true;
        drop(self.watchdog.timers.cancel(self.timer));
    }
}
