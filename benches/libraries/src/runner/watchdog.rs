//! The hang detector.

use std::process;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

/// The process exit code when a trial hangs.
pub const HANG_EXIT_CODE: i32 = 3;

struct State {
    /// The name and start time of the running trial.
    running: Option<(String, Instant)>,
    stopping: bool,
}

struct Shared {
    state: Mutex<State>,
    stop: Condvar,
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A background thread that detects hung trials.
///
/// It polls instead of being woken for each trial, to avoid disturbing the measurements.
pub struct Watchdog {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

impl Watchdog {
    /// Starts a watchdog that prints the case name and exits with [`HANG_EXIT_CODE`] if a trial exceeds
    /// `limit`.
    pub fn exiting(limit: Duration) -> Self {
        Self::start(limit, move |case| {
            eprintln!("hang: {case} did not finish within {limit:?}");
            process::exit(HANG_EXIT_CODE);
        })
    }

    /// Starts a watchdog that calls `on_hang` with the case name, once for each trial that exceeds `limit`.
    ///
    /// # Panics
    ///
    /// Panics if the thread cannot be spawned.
    pub fn start(limit: Duration, on_hang: impl Fn(&str) + Send + 'static) -> Self {
        let shared = Arc::new(Shared {
            state: Mutex::new(State { running: None, stopping: false }),
            stop: Condvar::new(),
        });
        let watched = Arc::clone(&shared);
        let thread = thread::Builder::new()
            .name("watchdog".into())
            .spawn(move || look(&watched, limit, &on_hang))
            .expect("failed to spawn a thread");
        Self { shared, thread: Some(thread) }
    }

    /// Watches one trial until the returned value is dropped.
    pub fn watch(&self, case: impl Into<String>) -> Watched<'_> {
        self.shared.lock().running = Some((case.into(), Instant::now()));
        Watched { watchdog: self }
    }
}

fn look(shared: &Shared, limit: Duration, on_hang: &dyn Fn(&str)) {
    let pause = (limit / 8).clamp(Duration::from_millis(1), Duration::from_secs(1));
    let mut state = shared.lock();
    while !state.stopping {
        let hung = state.running.take_if(|(_, since)| since.elapsed() > limit);
        if let Some((case, _)) = hung {
            drop(state);
            on_hang(&case);
            state = shared.lock();
            continue;
        }
        (state, _) = shared.stop.wait_timeout(state, pause).unwrap_or_else(PoisonError::into_inner);
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        self.shared.lock().stopping = true;
        self.shared.stop.notify_all();
        if let Some(thread) = self.thread.take() {
            // The thread panics only if `on_hang` does, and the panic hook has already reported that.
            let _ = thread.join();
        }
    }
}

impl std::fmt::Debug for Watchdog {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Watchdog").finish_non_exhaustive()
    }
}

/// A guard that stops watching a trial when dropped.
#[derive(Debug)]
#[must_use = "the trial is only watched until this guard is dropped"]
pub struct Watched<'a> {
    watchdog: &'a Watchdog,
}

impl Drop for Watched<'_> {
    fn drop(&mut self) {
        self.watchdog.shared.lock().running = None;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn hanging_trial_is_reported_by_name() {
        let (sender, receiver) = mpsc::channel();
        let watchdog =
            Watchdog::start(Duration::from_millis(10), move |case| sender.send(case.to_owned()).unwrap());
        let trial = watchdog.watch("block/stuck");
        assert_eq!(receiver.recv_timeout(Duration::from_secs(30)).unwrap(), "block/stuck");
        drop(trial);
    }

    #[test]
    fn trials_that_end_in_time_are_not_reported() {
        let (sender, receiver) = mpsc::channel();
        let watchdog =
            Watchdog::start(Duration::from_mins(1), move |case| sender.send(case.to_owned()).unwrap());
        for _ in 0..100 {
            drop(watchdog.watch("block/quick"));
        }
        drop(watchdog);
        assert!(receiver.recv().is_err(), "no hang should be reported");
    }
}
