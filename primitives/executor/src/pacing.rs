//! Waits that affect only speed, and time limits.
//!
//! Three of the crate's four rules for pacing are here. The fourth is the [budget](crate::budget) of async calls.
//!
//! 1. A producer that loses a claim [backs off](back_off), so that the winner keeps the cache line for a run of tasks.
//!    The winner is another producer, or a receiver of single tasks.
//! 2. A consumer on a thread [pauses](pause_after) after a small batch. It would otherwise pull each task out of its
//!    producer's cache as soon as it is written, which costs both threads more than the task.
//! 3. A thread waits briefly before it parks, because waking it takes a system call. An executor's own thread and a
//!    blocked caller [yield](yield_until), which on a busy core leaves the time to the threads that they wait for. A
//!    worker of a shared pool [spins](spin_until) instead: an unpark does not hurry a thread that has yielded, so the
//!    worker's next job could wait for another thread's whole time slice. For the same reason, a thread whose yield was
//!    slow parks at once for a while, unless it is a caller of a large queue.

#![allow(clippy::disallowed_types, reason = "a simulated clock does not advance while a thread spins")]

use std::cell::Cell;
use std::iter;
use std::time::{Duration, Instant};

use folio_sync::{hint, thread};

/// Models must be deterministic, and WebAssembly may have no clock.
pub(crate) const HAS_CLOCK: bool = !cfg!(any(loom, shuttle, target_family = "wasm"));

const BACK_OFF: Duration = Duration::from_micros(2);
const PAUSE: Duration = Duration::from_micros(2);
const STALL: Duration = Duration::from_micros(100);
/// A yield that takes this long has given a time slice to a thread that does other work.
const SLOW_YIELD: Duration = Duration::from_millis(1);
/// A longer yield, as of a process that was stopped, counts as this.
const MAX_SLOW_YIELD: Duration = Duration::from_millis(100);
/// Slow yields take no more than one part in this many of a thread's time.
const TIME_PER_SLOW_YIELD: u32 = 32;
/// A batch is small if it has fewer tasks than this.
pub(crate) const SMALL_BATCH: u32 = 256;
/// In a model, each hint and each yield is a scheduling point, and finds nothing that the check before it cannot.
const SPINS: usize = if cfg!(any(loom, shuttle)) { YIELDS } else { 100 };
const YIELDS: usize = if cfg!(loom) { 0 } else { 8 };
const HINTS_PER_READING: u32 = 4;

folio_sync::thread_local! {
    /// The time for which this thread does not yield, because its last yield was slow.
    static NO_YIELDS: Cell<Option<Deadline>> = Cell::new(None);
}

/// Waits after losing a compare-and-set.
#[cold]
pub(crate) fn back_off() {
    spin_for(BACK_OFF);
}

/// Returns the number of tasks from which a batch needs no [pause](pause_after).
pub(crate) fn large_batch(max_items: u32, max_queued: u32) -> u32 {
    // A batch must leave producers the capacity for the next one.
    SMALL_BATCH.min(max_items).min(max_queued / 2)
}

/// Lets tasks accumulate if a batch had fewer than `large_batch`. A lone caller that awaits each reply causes no pause.
#[inline]
pub(crate) fn pause_after(tasks: u32, large_batch: u32) {
    if (2..large_batch).contains(&tasks) {
        spin_for(PAUSE);
    }
}

/// Spins briefly, and returns `true` as soon as `is_ready` does.
#[inline]
pub(crate) fn spin_until(mut is_ready: impl FnMut() -> bool) -> bool {
    for () in iter::repeat_n((), SPINS) {
        if is_ready() {
            return true;
        }
        hint::spin_loop();
    }
    is_ready()
}

/// Gives up the core a few times, and returns `true` as soon as `is_ready` does.
///
/// Unless it `insists`, a thread does not yield for a while after a yield has lost it a time slice.
#[inline]
pub(crate) fn yield_until(insists: bool, mut is_ready: impl FnMut() -> bool) -> bool {
    for () in iter::repeat_n((), YIELDS) {
        if is_ready() {
            return true;
        }
        if insists {
            thread::yield_now();
        } else if !try_yield() {
            break;
        }
    }
    is_ready()
}

/// Yields and returns `true`, unless a recent yield has lost the core for a time slice.
fn try_yield() -> bool {
    if NO_YIELDS.try_with(Cell::get).ok().flatten().and_then(Deadline::time_left).is_some() {
        return false;
    }

    let slow = Deadline::after(SLOW_YIELD);
    thread::yield_now();
    let took = slow.elapsed();
    let no_yields =
        (took >= SLOW_YIELD).then(|| Deadline::after(took.min(MAX_SLOW_YIELD) * TIME_PER_SLOW_YIELD));
    let _stored = NO_YIELDS.try_with(|cell| cell.set(no_yields));
    true
}

/// Leaves the core to a producer that was preempted between its claim and its publication.
///
/// That producer does not wake the consumer, and a yield would not let it run if it has a lower priority.
#[cold]
pub(crate) fn wait_for_producer() {
    #[allow(clippy::disallowed_methods, reason = "this is as brief as a yield, so a job may call it")]
    if HAS_CLOCK { std::thread::sleep(STALL) } else { thread::yield_now() }
}

/// Keeps the thread busy for `time`. A number of hints would take ten times longer on some processors.
fn spin_for(time: Duration) {
    let deadline = Deadline::after(time);
    while HAS_CLOCK && deadline.time_left().is_some() {
        for _ in 0..HINTS_PER_READING {
            hint::spin_loop();
        }
    }
}

/// The end of a time limit.
#[derive(Clone, Copy)]
pub(crate) struct Deadline {
    start: Option<Instant>,
    limit: Duration,
}

impl Deadline {
    pub(crate) fn after(limit: Duration) -> Self {
        Self { start: HAS_CLOCK.then(Instant::now), limit }
    }

    fn elapsed(self) -> Duration {
        self.start.map_or(Duration::ZERO, |start| start.elapsed())
    }

    /// Returns what is left of the limit, or `None` once it has passed. Without a clock, only a limit of 0 passes.
    pub(crate) fn time_left(self) -> Option<Duration> {
        Some(self.limit.saturating_sub(self.elapsed())).filter(|left| !left.is_zero())
    }
}
