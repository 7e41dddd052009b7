//! Pauses a thread at a named step of the code under test.

use std::cell::RefCell;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::time::Duration;

use crate::{Arc, OnceLock};

/// Whether a thread pauses before or after a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum When {
    /// Pause immediately before the step.
    Before,
    /// Pause immediately after the step.
    After,
}

const ARMED: u8 = 0;
const STOPPED: u8 = 1;
const RELEASED: u8 = 2;
const MISSED: u8 = 3;

#[derive(Debug)]
struct Shared {
    step: &'static str,
    when: When,
    /// Starts as `ARMED`. The thread sets `STOPPED` when it pauses, and the test then sets `RELEASED`.
    /// Becomes `MISSED` if the operation ends without reaching the step.
    phase: AtomicU8,
    /// The next stop, armed when the thread resumes from this one.
    next: OnceLock<Arc<Shared>>,
}

impl Shared {
    fn new(step: &'static str, when: When) -> Arc<Self> {
        Arc::new(Self { step, when, phase: AtomicU8::new(ARMED), next: OnceLock::new() })
    }

    /// Polls until the phase differs from `phase` and returns the new phase.
    ///
    /// A condition variable would hide the synchronization from `ThreadSanitizer`.
    fn wait_while(&self, phase: u8) -> u8 {
        loop {
            // Acquire: makes writes before the phase change visible; pairs with the Release in `leave` and
            // `release`.
            let found = self.phase.load(Ordering::Acquire);
            if found != phase {
                return found;
            }
            std::thread::sleep(Duration::from_micros(50));
        }
    }

    fn is_armed(&self) -> bool {
        // Relaxed: only the target thread calls this, and it does not need to observe the test's writes here.
        self.phase.load(Ordering::Relaxed) == ARMED
    }

    /// Returns an iterator over this stop and those chained after it.
    fn way(&self) -> impl Iterator<Item = &Self> {
        std::iter::successors(Some(self), |stop| stop.next.get().map(|next| &**next))
    }

    fn leave(&self, from: u8, to: u8) -> bool {
        // Release: publishes this thread's writes; pairs with the Acquire in `wait_while`. Acquire: makes the
        // test's writes visible if it called `release` first.
        self.phase.compare_exchange(from, to, Ordering::AcqRel, Ordering::Acquire).is_ok()
    }
}

/// Whether the process has ever created a [`Stop`]. Until then, pause points skip the lookup in `STOP`.
static ENABLED: AtomicBool = AtomicBool::new(false);

std::thread_local! {
    static STOP: RefCell<Option<Arc<Shared>>> = const { RefCell::new(None) };
}

/// A one-shot breakpoint that pauses a thread at a named step.
///
/// The target thread runs its operation inside [`Stop::run`]. The test waits for it to pause, performs the
/// competing operations and then resumes it. The guard returned by [`Stop::stopped`] resumes the thread even
/// if the test panics.
///
/// ```
/// use folio_sync::step;
/// use folio_sync::test_util::pause::{Stop, When};
///
/// let stop = Stop::new("door.open", When::Before);
/// std::thread::scope(|scope| {
///     let thread = scope.spawn(|| stop.run(|| step!("door.open", 7)));
///     let stopped = stop.stopped();
///     assert!(!thread.is_finished());
///     drop(stopped);
///     assert_eq!(thread.join().unwrap(), 7);
/// });
/// ```
#[derive(Debug)]
pub struct Stop {
    shared: Arc<Shared>,
}

impl Stop {
    /// Creates a stop before or after `step`. It is inactive until [`Stop::run`] or [`Stop::arm`] is called.
    pub fn new(step: &'static str, when: When) -> Self {
        // Relaxed: passing the stop to another thread orders this store before that thread's loads.
        ENABLED.store(true, Ordering::Relaxed);
        Self { shared: Shared::new(step, when) }
    }

    /// Returns a second stop that applies to the same thread after it resumes from this one.
    ///
    /// ```
    /// use folio_sync::step;
    /// use folio_sync::test_util::pause::{Stop, When};
    ///
    /// let take = Stop::new("drawer.take", When::After);
    /// let put = take.then("drawer.put", When::Before);
    /// std::thread::scope(|scope| {
    ///     scope.spawn(|| {
    ///         take.run(|| {
    ///             step!("drawer.take", ());
    ///             step!("drawer.put", ());
    ///         })
    ///     });
    ///     drop(take.stopped());
    ///     drop(put.stopped());
    /// });
    /// ```
    ///
    /// # Panics
    /// Panics if `then` was already called on this stop.
    #[must_use]
    pub fn then(&self, step: &'static str, when: When) -> Self {
        let next = Shared::new(step, when);
        assert!(self.shared.next.set(Arc::clone(&next)).is_ok(), "`then` was already called on this stop");
        Self { shared: next }
    }

    /// Runs `operation` and returns its result, pausing the first time it reaches the step.
    ///
    /// If calls are nested, only the innermost stop is active.
    ///
    /// # Panics
    /// Panics if `operation` panics, or if it returns without reaching a stop that has not been released.
    pub fn run<R>(&self, operation: impl FnOnce() -> R) -> R {
        let outer = STOP.with_borrow_mut(|current| current.replace(Arc::clone(&self.shared)));
        let _leave = Leave { outer, running: &self.shared };
        let result = operation();
        // Waiters wake when `_leave` is dropped, after this panic is printed, so their panic messages do not
        // overlap with it.
        for stop in self.shared.way() {
            assert!(!stop.is_armed(), "step {:?} was never reached", stop.step);
        }
        result
    }

    /// Makes the current thread pause the next time it reaches the step.
    ///
    /// Use this for steps that a test cannot wrap in [`run`](Self::run), such as those in a worker's main
    /// loop. No failure is reported if the step is never reached. A `run` call on the same thread suspends
    /// this stop until it returns.
    pub fn arm(&self) {
        STOP.with_borrow_mut(|current| *current = Some(Arc::clone(&self.shared)));
    }

    /// Blocks until the target thread has paused at the step.
    ///
    /// Returns immediately if the stop has already been released.
    ///
    /// # Panics
    /// Panics, instead of blocking forever, if the operation ends without reaching the step.
    pub fn wait_until_stopped(&self) {
        let phase = self.shared.wait_while(ARMED);
        assert!(phase != MISSED, "step {:?} was never reached", self.shared.step);
    }

    /// Blocks until the target thread has paused, and returns a guard that resumes it when dropped.
    ///
    /// # Panics
    /// Panics if the operation ends without reaching the step.
    pub fn stopped(&self) -> Stopped<'_> {
        self.wait_until_stopped();
        Stopped(self)
    }

    /// Resumes the target thread.
    ///
    /// If the thread has not reached the step yet, it will not pause there.
    pub fn release(&self) {
        // Release: publishes the test's writes to the paused thread; pairs with the Acquire in `wait_while`.
        self.shared.phase.store(RELEASED, Ordering::Release);
    }
}

/// A guard that resumes a paused thread when dropped.
#[derive(Debug)]
#[must_use = "the thread resumes when this guard is dropped"]
pub struct Stopped<'a>(&'a Stop);

impl Drop for Stopped<'_> {
    fn drop(&mut self) {
        self.0.release();
    }
}

/// A guard that marks unreached stops as missed and restores the outer stop when `Stop::run` returns or
/// unwinds.
struct Leave<'a> {
    outer: Option<Arc<Shared>>,
    running: &'a Shared,
}

impl Drop for Leave<'_> {
    fn drop(&mut self) {
        // Stops that were already reached or released keep their phase.
        for stop in self.running.way() {
            let _missed = stop.leave(ARMED, MISSED);
        }
        STOP.with_borrow_mut(|current| *current = self.outer.take());
    }
}

/// Blocks until released if the current thread has an armed [`Stop`] for this step.
#[inline]
pub(crate) fn reached(name: &'static str, when: When) {
    // Relaxed: a thread arms its own stop, so the store in `Stop::new` happens before any load that needs it.
    if ENABLED.load(Ordering::Relaxed) {
        pause_if_armed(name, when);
    }
}

#[cold]
#[inline(never)]
fn pause_if_armed(name: &'static str, when: When) {
    // The thread-local may already be destroyed during thread exit, in which case the thread does not pause.
    let Some(stop) = STOP.try_with(|current| current.borrow().clone()).ok().flatten() else { return };
    if stop.step == name && stop.when == when && stop.leave(ARMED, STOPPED) {
        stop.wait_while(STOPPED);
        if let Some(next) = stop.next.get() {
            STOP.with_borrow_mut(|current| *current = Some(Arc::clone(next)));
        }
    }
}
