//! A fair semaphore that limits the bytes that reads have in flight.
//!
//! # Guarantees
//! *Exactly once.* A request has exactly one outcome: it is granted immediately, it is rejected immediately,
//! or its callback runs once with a permit or an error. The bytes of a permit are released exactly once, when
//! it is shrunk or dropped.
//!
//! *Order.* Queued requests are granted in FIFO order, and one that does not fit yet blocks all later ones.
//! New requests never bypass the queue, so small requests cannot starve a large one. A request for more than
//! the whole budget is clamped to the budget in effect when it is granted.
//!
//! *Callbacks.* Callbacks are never run or dropped under the lock, and do not nest. If a callback releases a
//! permit, the callbacks that this unblocks run after it returns. A panic in a callback is caught, and
//! unwinding releases its permit.
//!
//! *Progress.* While the request fits and the queue is empty, acquiring and releasing are lock-free, with one
//! read-modify-write of the state word each. Otherwise they take a lock, which is held for one map operation
//! per request queued or granted.
//!
//! *Memory.* A permit needs no allocation. A queued request uses a boxed callback, a map entry and a timer.
//!
//! # Protocol
//! One atomic state word holds the bytes in use and the `HELD_UP` flag, which disables the lock-free path.
//! Steps marked \* run under the queue lock.
//!
//! | Step | Condition | Effect | Performed by |
//! |---|---|---|---|
//! | `take` | flag clear, request fits | adds the bytes | a new request |
//! | `take_or_hold_up` \* | flag clear | adds the bytes if they fit, or sets the flag | a request, to queue |
//! | `grant` \* | flag set, first waiter fits | adds the bytes | a release, removal or budget change |
//! | `clear_held_up` \* | flag set, queue empty, not closed | clears the flag | as for `grant` |
//! | `hold_up` \* | none | sets the flag permanently | `close` |
//! | `give_back` | none | subtracts the bytes, then grants if the flag is set | a released permit |
//!
//! No wakeup is lost: the first waiter sets the flag in the same read-modify-write that finds the budget
//! exhausted, so every later release sees the flag. A request stays queued until one thread removes it under
//! the lock, because it is granted, it times out, its timer is rejected, or the permits are closed.
//!
//! A request's timer is set after it is queued, and identifies it by a unique ticket. A timer that is dropped
//! without firing also fails the request, so the request cannot lose its timeout.
//!
//! # Orderings
//! All atomics are `Relaxed` because they publish no other data. The lock publishes the queue. The state word
//! is changed only by read-modify-writes. The budget is stored under the lock, and a request reads it again
//! under the lock before it queues.
//!
//! # Limits
//! Even with an unlimited budget, at most 2^63 - 1 bytes can be in use. A callback must not block, because it
//! would delay the other callbacks due on its thread.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::time::Duration;

use folio_sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use folio_sync::timers::{TimerId, Timers};
use folio_sync::{Arc, Job, Mutex, step};

mod due;
mod word;

use due::{Due, Granted};
use word::Word;

/// Settings of [`ReadPermits`]. All can be changed at run time with [`ReadPermits::set_options`].
///
/// ```
/// use folio_cache::PermitOptions;
///
/// let mut options = PermitOptions::default();
/// assert_eq!((options.budget, options.max_queued), (64 << 20, 50_000));
/// options.budget = 0; // no limit
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PermitOptions {
    /// The maximum number of bytes in flight, or 0 for no limit. Defaults to 64 MiB.
    pub budget: u64,
    /// The maximum number of waiting requests. With 0, requests never wait. Defaults to 50,000.
    pub max_queued: usize,
    /// The maximum time a request waits for a permit, or `None` for no limit. Defaults to 60 seconds.
    pub timeout: Option<Duration>,
}

impl Default for PermitOptions {
    fn default() -> Self {
        Self { budget: 64 << 20, max_queued: 50_000, timeout: Some(Duration::from_secs(60)) }
    }
}

/// The error returned when a permit cannot be acquired.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum PermitError {
    /// The request waited for [`PermitOptions::timeout`], or its timer was dropped without firing.
    TimedOut,
    /// The request could not wait because [`PermitOptions::max_queued`] requests are already waiting.
    ///
    /// [`read_without_waiting`](crate::EntryCache::read_without_waiting) also reports this whenever no permit
    /// is available.
    QueueFull,
    /// The request could not wait because the timer for its timeout could not be set.
    NoTimer,
    /// [`ReadPermits::close`] was called.
    Closed,
}

impl fmt::Display for PermitError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::TimedOut => {
                "too many bytes in flight: timed out waiting for a read permit; try again later"
            }
            Self::QueueFull => "too many bytes in flight: the read could not be queued; try again later",
            Self::NoTimer => {
                "too many bytes in flight: failed to set a timer to wait for a read permit; try again later"
            }
            Self::Closed => "the read permits are closed",
        })
    }
}

impl std::error::Error for PermitError {}

/// The outcome of a successful call to [`ReadPermits::acquire`].
#[derive(Debug)]
#[must_use = "dropping a permit releases it"]
pub enum Acquired {
    /// The permit was granted immediately. The callback was dropped without being called.
    Now(Permit),
    /// The request was queued. The callback receives its result.
    Queued,
}

/// Statistics of [`ReadPermits`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct PermitSnapshot {
    /// The number of bytes currently held by permits.
    pub in_use: u64,
    /// The number of requests currently waiting.
    pub queued: usize,
    /// The total number of requests that were queued.
    pub ever_queued: u64,
    /// The total number of requests that timed out.
    pub timed_out: u64,
    /// The total number of calls to [`ReadPermits::acquire`] that returned an error.
    pub refused: u64,
}

/// A fair semaphore that limits the bytes that reads have in flight.
///
/// Clones share the same budget. See the [module documentation](crate::permits) for its guarantees.
///
/// ```
/// use std::sync::mpsc;
///
/// use folio_cache::{Acquired, PermitOptions, ReadPermits};
/// use folio_sync::arc_dyn;
/// use folio_sync::timers::{ThreadTimers, Timers};
///
/// let mut options = PermitOptions::default();
/// options.budget = 100;
/// let permits = ReadPermits::new(options, arc_dyn!(ThreadTimers::new() => dyn Timers));
///
/// let Acquired::Now(first) = permits.acquire(70, |_| unreachable!())? else { panic!("70 bytes fit") };
/// let (tx, rx) = mpsc::channel();
/// let second = permits.acquire(50, move |granted| tx.send(granted).unwrap())?;
/// assert!(matches!(second, Acquired::Queued));
///
/// drop(first);
/// let second = rx.recv().unwrap()?;
/// assert_eq!((second.bytes(), permits.available()), (50, 50));
/// # Ok::<(), folio_cache::PermitError>(())
/// ```
#[derive(Clone)]
pub struct ReadPermits(Arc<Shared>);

struct Shared {
    word: Word,
    /// The maximum number of bytes in use, or [`word::MAX_BYTES`] for no limit. Stored under the lock.
    budget: AtomicU64,
    /// The length of the queue. Stored under the lock and read without it.
    queued: AtomicUsize,
    ever_queued: AtomicU64,
    timed_out: AtomicU64,
    refused: AtomicU64,
    /// Locked only for queue operations, never while setting a timer or running or dropping a callback.
    state: Mutex<State>,
    timers: Arc<dyn Timers>,
}

struct State {
    /// The waiters by ticket, which is arrival order. `HELD_UP` is set while this is not empty.
    queue: BTreeMap<u64, Waiter>,
    last_ticket: u64,
    max_queued: usize,
    timeout: Option<Duration>,
    closed: bool,
}

struct Waiter {
    /// The requested size, which is clamped to the budget when it is granted.
    bytes: u64,
    granted: Granted,
    /// The timeout timer, which is set only after the waiter is queued.
    timer: Option<TimerId>,
}

/// The outcome of retrying a request under the lock.
enum Entered {
    Granted(Permit),
    Queued { ticket: u64, timeout: Option<Duration> },
}

/// Returns the effective limit for a configured budget, where 0 means no limit.
fn limit(budget: u64) -> u64 {
    if budget == 0 { word::MAX_BYTES } else { budget.min(word::MAX_BYTES) }
}

impl Shared {
    fn budget(&self) -> u64 {
        // Relaxed: see the module docs.
        self.budget.load(Ordering::Relaxed)
    }

    fn permit(shared: &Arc<Self>, bytes: u64) -> Permit {
        Permit { shared: Arc::clone(shared), bytes }
    }

    fn count(counter: &AtomicU64) {
        // Relaxed: see the module docs.
        counter.fetch_add(1, Ordering::Relaxed);
    }

    /// Retries a request under the lock, and moves `granted` into the queue if the request has to wait.
    fn enter(shared: &Arc<Self>, bytes: u64, granted: &mut Option<Granted>) -> Result<Entered, PermitError> {
        let mut state = shared.state.lock();
        if state.closed {
            return Err(PermitError::Closed);
        }

        let budget = shared.budget();
        let clamped = bytes.min(budget);
        let can_queue = state.queue.len() < state.max_queued;

        // A request must not bypass the queue, even if it fits.
        if state.queue.is_empty() {
            let fits = if can_queue {
                step!("permits.hold_up", shared.word.take_or_hold_up(clamped, budget))
            } else {
                shared.word.take(clamped, budget)
            };
            if fits {
                return Ok(Entered::Granted(Self::permit(shared, clamped)));
            }
        }

        let Some(granted) = granted.take_if(|_| can_queue) else {
            return Err(PermitError::QueueFull);
        };

        state.last_ticket += 1;
        let ticket = state.last_ticket;
        state.queue.insert(ticket, Waiter { bytes, granted, timer: None });
        shared.publish_queue_len(&state);
        Self::count(&shared.ever_queued);

        Ok(Entered::Queued { ticket, timeout: state.timeout })
    }

    fn publish_queue_len(&self, state: &State) {
        // Relaxed: see the module docs.
        self.queued.store(state.queue.len(), Ordering::Relaxed);
    }

    /// Sets the timeout timer of a waiter.
    ///
    /// If the timer is rejected and the waiter is still queued, removes it and returns
    /// [`PermitError::NoTimer`].
    fn set_timer(shared: &Arc<Self>, ticket: u64, timeout: Duration) -> Result<(), PermitError> {
        let expiry = Expiry { shared: Arc::clone(shared), ticket };
        let set = shared.timers.once(timeout, Job::new(move || drop(expiry)));
        match set {
            Ok(timer) => {
                let waits = match shared.state.lock().queue.get_mut(&ticket) {
                    Some(waiter) => {
                        waiter.timer = Some(timer);
                        true
                    }
                    None => false,
                };

                // The waiter left the queue before its timer was recorded, so nothing else cancels the timer.
                if !waits {
                    drop(shared.timers.cancel(timer));
                }
                Ok(())
            }
            Err(rejected) => {
                let mut due = VecDeque::new();
                let taken = Self::take_out(shared, ticket, &mut due);
                due::settle(due);

                // Dropping the job calls `expire`, which does nothing because the waiter is already removed.
                drop(rejected);
                if taken.is_some() { Err(PermitError::NoTimer) } else { Ok(()) }
            }
        }
    }

    /// Removes and returns a waiter if it is still queued, and adds the waiters this unblocks to `due`.
    fn take_out(shared: &Arc<Self>, ticket: u64, due: &mut VecDeque<Due>) -> Option<Waiter> {
        let mut state = shared.state.lock();
        let waiter = step!("permits.take_out", state.queue.remove(&ticket))?;
        Self::take_due(shared, &mut state, due);
        Some(waiter)
    }

    /// Grants permits to the waiters at the head of the queue while they fit, and moves them to `due`.
    fn take_due(shared: &Arc<Self>, state: &mut State, due: &mut VecDeque<Due>) {
        let budget = shared.budget();
        while let Some(first) = state.queue.first_entry() {
            let bytes = first.get().bytes.min(budget);
            if !step!("permits.grant", shared.word.grant(bytes, budget)) {
                break;
            }
            due.push_back(Due::new(shared, first.remove(), Ok(Self::permit(shared, bytes))));
        }

        if state.queue.is_empty() && !state.closed {
            shared.word.clear_held_up();
        }
        shared.publish_queue_len(state);
    }

    fn change_budget(shared: &Arc<Self>, state: &mut State, bytes: u64) -> VecDeque<Due> {
        let mut due = VecDeque::new();
        // Relaxed: see the module docs.
        shared.budget.store(limit(bytes), Ordering::Relaxed);
        Self::take_due(shared, state, &mut due);
        due
    }

    /// Grants the queued requests that fit, then runs their callbacks outside the lock.
    fn grant(shared: &Arc<Self>) {
        let mut due = VecDeque::new();
        Self::take_due(shared, &mut shared.state.lock(), &mut due);
        due::settle(due);
    }

    /// Fails a waiter with [`PermitError::TimedOut`] if it is still queued.
    fn expire(shared: &Arc<Self>, ticket: u64) {
        let mut due = VecDeque::new();
        if let Some(waiter) = Self::take_out(shared, ticket, &mut due) {
            Self::count(&shared.timed_out);
            due.push_front(Due::new(shared, waiter, Err(PermitError::TimedOut)));
        }
        due::settle(due);
    }
}

/// A guard that times out a waiter when its timer job runs or is dropped without running.
struct Expiry {
    shared: Arc<Shared>,
    ticket: u64,
}

impl Drop for Expiry {
    fn drop(&mut self) {
        Shared::expire(&self.shared, self.ticket);
    }
}

impl ReadPermits {
    /// Creates a semaphore that uses `timers` to time out waiting requests.
    pub fn new(options: PermitOptions, timers: Arc<dyn Timers>) -> Self {
        let PermitOptions { budget, max_queued, timeout } = options;
        Self(Arc::new(Shared {
            word: Word::new(),
            budget: AtomicU64::new(limit(budget)),
            queued: AtomicUsize::new(0),
            ever_queued: AtomicU64::new(0),
            timed_out: AtomicU64::new(0),
            refused: AtomicU64::new(0),
            state: Mutex::new(State {
                queue: BTreeMap::new(),
                last_ticket: 0,
                max_queued,
                timeout,
                closed: false,
            }),
            timers,
        }))
    }

    /// Tries to acquire a permit for `bytes` bytes, without waiting or allocating.
    ///
    /// `bytes` is clamped to the budget. Returns `None` if too few bytes are available, other requests are
    /// waiting, or the permits are closed.
    pub fn try_acquire(&self, bytes: u64) -> Option<Permit> {
        let budget = self.0.budget();
        let clamped = bytes.min(budget);
        step!("permits.take", self.0.word.take(clamped, budget)).then(|| Shared::permit(&self.0, clamped))
    }

    /// Acquires a permit for `bytes` bytes, or queues the request.
    ///
    /// `bytes` is clamped to the budget. If enough bytes are available and no request is waiting, returns
    /// [`Acquired::Now`] and drops `granted`.
    ///
    /// Otherwise returns [`Acquired::Queued`], and `granted` is called once with a permit or an error. It
    /// runs on the thread that releases bytes, changes the budget, closes the permits or runs the timers. It
    /// may acquire and drop permits, but must not block.
    ///
    /// # Memory
    /// Allocates only if [`try_acquire`](Self::try_acquire) would fail.
    ///
    /// # Errors
    /// Returns [`PermitError::QueueFull`] if too many requests are waiting, [`PermitError::NoTimer`] if the
    /// timeout cannot be set, or [`PermitError::Closed`] if the permits are closed. In each case `granted` is
    /// dropped without being called.
    pub fn acquire(
        &self,
        bytes: u64,
        granted: impl FnOnce(Result<Permit, PermitError>) + Send + 'static,
    ) -> Result<Acquired, PermitError> {
        if let Some(permit) = self.try_acquire(bytes) {
            return Ok(Acquired::Now(permit));
        }

        let shared = &self.0;
        let mut granted: Option<Granted> = Some(Box::new(granted));
        let entered = Shared::enter(shared, bytes, &mut granted).and_then(|entered| match entered {
            Entered::Granted(permit) => Ok(Acquired::Now(permit)),
            Entered::Queued { ticket, timeout } => {
                if let Some(timeout) = timeout {
                    Shared::set_timer(shared, ticket, timeout)?;
                }
                Ok(Acquired::Queued)
            }
        });

        if entered.is_err() {
            Shared::count(&shared.refused);
        }
        entered
    }

    /// Returns the number of unused bytes in the budget, or `u64::MAX` if there is no limit.
    pub fn available(&self) -> u64 {
        match self.0.budget() {
            word::MAX_BYTES => u64::MAX,
            budget => budget.saturating_sub(self.in_use()),
        }
    }

    /// Returns the number of bytes held by permits.
    pub fn in_use(&self) -> u64 {
        self.0.word.in_use()
    }

    /// Returns the number of waiting requests.
    pub fn queued(&self) -> usize {
        // Relaxed: see the module docs.
        self.0.queued.load(Ordering::Relaxed)
    }

    /// Returns the current statistics, without locking.
    ///
    /// Each field is read separately, so the snapshot is not atomic.
    pub fn snapshot(&self) -> PermitSnapshot {
        // Relaxed (all): see the module docs.
        PermitSnapshot {
            in_use: self.in_use(),
            queued: self.queued(),
            ever_queued: self.0.ever_queued.load(Ordering::Relaxed),
            timed_out: self.0.timed_out.load(Ordering::Relaxed),
            refused: self.0.refused.load(Ordering::Relaxed),
        }
    }

    /// Sets the maximum number of bytes in flight, or removes the limit if `bytes` is 0.
    ///
    /// Queued requests that fit the new budget are granted. Existing permits stay valid. If they exceed the
    /// new budget, nothing is granted until enough bytes are released.
    pub fn set_budget(&self, bytes: u64) {
        let due = Shared::change_budget(&self.0, &mut self.0.state.lock(), bytes);
        due::settle(due);
    }

    /// Replaces all settings.
    ///
    /// The budget changes as in [`set_budget`](Self::set_budget). Waiting requests keep their original
    /// timeouts, and are not rejected if they exceed the new `max_queued`.
    pub fn set_options(&self, options: PermitOptions) {
        self.change(options)();
    }

    /// Replaces all settings, and returns a closure that runs the callbacks of newly granted requests.
    ///
    /// Call the closure with no lock held.
    pub(crate) fn change(&self, options: PermitOptions) -> impl FnOnce() + use<> {
        let PermitOptions { budget, max_queued, timeout } = options;
        let mut state = self.0.state.lock();
        state.max_queued = max_queued;
        state.timeout = timeout;

        let due = Shared::change_budget(&self.0, &mut state, budget);
        || due::settle(due)
    }

    /// Fails all waiting and future requests with [`PermitError::Closed`].
    ///
    /// Existing permits stay valid and are released as usual.
    pub fn close(&self) {
        let waiting = {
            let mut state = self.0.state.lock();
            state.closed = true;
            self.0.word.hold_up();
            let waiting = std::mem::take(&mut state.queue);
            self.0.publish_queue_len(&state);
            waiting
        };

        let due = |waiter| Due::new(&self.0, waiter, Err(PermitError::Closed));
        due::settle(waiting.into_values().map(due).collect());
    }
}

impl fmt::Debug for ReadPermits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReadPermits")
            .field("in_use", &self.in_use())
            .field("available", &self.available())
            .field("queued", &self.queued())
            .finish_non_exhaustive()
    }
}

/// A reservation of bytes from [`ReadPermits`], released when it is dropped.
///
/// The entries of a read share one permit through an [`Arc`], so it is released with the last entry.
#[must_use = "dropping a permit releases it"]
pub struct Permit {
    shared: Arc<Shared>,
    bytes: u64,
}

impl Permit {
    /// Returns the number of bytes held, which is initially the requested size clamped to the budget.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Shrinks the permit to `to` bytes and releases the rest. Does nothing if it holds `to` bytes or fewer.
    pub fn shrink(&mut self, to: u64) {
        if let Some(excess) = self.bytes.checked_sub(to) {
            self.bytes = to;
            self.give_back(excess);
        }
    }

    fn give_back(&self, bytes: u64) {
        if bytes != 0 && step!("permits.give_back", self.shared.word.give_back(bytes)) {
            Shared::grant(&self.shared);
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.give_back(self.bytes);
    }
}

impl fmt::Debug for Permit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Permit").field("bytes", &self.bytes).finish_non_exhaustive()
    }
}
