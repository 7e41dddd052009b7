//! A manually advanced clock for tests.

use std::fmt;
#[cfg(not(tsan))]
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

#[cfg(tsan)]
use crate::Arc;
use crate::time::{Clock, Instant, nanos};

/// A [`Clock`] that advances only when the test advances it.
///
/// Monotonic time starts at [`Instant::ORIGIN`] and wall-clock time at the Unix epoch. Clones share the same
/// time. Under loom and shuttle, reading the clock is not a scheduling point and does not synchronize
/// threads.
///
/// ```
/// use std::time::{Duration, SystemTime};
///
/// use folio_sync::test_util::ManualClock;
/// use folio_sync::time::Clock;
///
/// let clock = ManualClock::new();
/// let start = clock.now();
/// clock.advance(Duration::from_secs(2));
/// assert_eq!(clock.now().since(start), Duration::from_secs(2));
/// assert_eq!(clock.coarse(), clock.now());
///
/// clock.hold_coarse();
/// clock.advance(Duration::from_millis(7));
/// assert_eq!(clock.now().since(clock.coarse()), Duration::from_millis(7), "the coarse time lags");
/// clock.release_coarse();
/// assert_eq!(clock.coarse(), clock.now());
///
/// clock.set_wall(SystemTime::UNIX_EPOCH);
/// assert_eq!(clock.now().since(start), Duration::from_millis(2007), "monotonic time is unchanged");
/// ```
#[derive(Clone)]
pub struct ManualClock {
    shared: Arc<Shared>,
}

// All accesses are Relaxed because the times publish no other data. The clock is not under test, so it uses
// the standard atomics and `Arc` even under loom and shuttle.
#[derive(Default)]
struct Shared {
    /// The monotonic time in nanoseconds.
    now: AtomicU64,
    /// The coarse time in nanoseconds. Follows `now` unless `coarse_held` is set.
    coarse: AtomicU64,
    coarse_held: AtomicBool,
    /// The wall-clock time in nanoseconds since the Unix epoch.
    wall: AtomicU64,
}

impl ManualClock {
    /// Creates a clock set to [`Instant::ORIGIN`].
    pub fn new() -> Self {
        Self { shared: Arc::new(Shared::default()) }
    }

    /// Advances the monotonic time, the wall-clock time and, unless it is frozen, the coarse time.
    ///
    /// This does not fire timers. Use [`ManualTimers::advance`](super::ManualTimers::advance) or
    /// [`fire_due`](super::ManualTimers::fire_due) for that.
    pub fn advance(&self, by: Duration) {
        let by = nanos(by);
        let later = |time: u64| Some(time.saturating_add(by));
        // Relaxed: see `Shared`.
        let _always = self.shared.now.try_update(Ordering::Relaxed, Ordering::Relaxed, later);
        let _always = self.shared.wall.try_update(Ordering::Relaxed, Ordering::Relaxed, later);
        if !self.shared.coarse_held.load(Ordering::Relaxed) {
            self.catch_up();
        }
    }

    /// Advances the clock to `moment`. Does nothing if `moment` is in the past.
    pub fn advance_to(&self, moment: Instant) {
        self.advance(moment.since(self.now()));
    }

    /// Freezes the coarse time until [`release_coarse`](Self::release_coarse) is called.
    pub fn hold_coarse(&self) {
        // Relaxed: see `Shared`.
        self.shared.coarse_held.store(true, Ordering::Relaxed);
    }

    /// Sets the coarse time to `moment` and freezes it.
    ///
    /// # Panics
    /// Panics if `moment` is after the precise time or before the current coarse time, which would violate
    /// the [`Clock`] contract.
    pub fn set_coarse(&self, moment: Instant) {
        assert!(moment <= self.now(), "coarse time must not be ahead of the precise time");
        assert!(moment >= self.coarse(), "coarse time must not decrease");
        self.hold_coarse();
        // Relaxed: see `Shared`.
        self.shared.coarse.store(moment.as_nanos(), Ordering::Relaxed);
    }

    /// Unfreezes the coarse time and advances it to the precise time.
    pub fn release_coarse(&self) {
        // Relaxed: see `Shared`.
        self.shared.coarse_held.store(false, Ordering::Relaxed);
        self.catch_up();
    }

    /// Sets the wall-clock time, which may move backward.
    ///
    /// Times before the Unix epoch are clamped to the epoch.
    pub fn set_wall(&self, time: SystemTime) {
        let since_epoch = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        // Relaxed: see `Shared`.
        self.shared.wall.store(nanos(since_epoch), Ordering::Relaxed);
    }

    fn catch_up(&self) {
        // Relaxed: see `Shared`. `fetch_max` keeps the time monotonic if two threads advance the clock.
        self.shared.coarse.fetch_max(self.now().as_nanos(), Ordering::Relaxed);
    }
}

impl Default for ManualClock {
    fn default() -> Self {
        Self::new()
    }
}

impl fmt::Debug for ManualClock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ManualClock")
            .field("now", &self.now())
            .field("coarse", &self.coarse())
            .field("wall", &self.wall())
            .finish()
    }
}

impl Clock for ManualClock {
    fn now(&self) -> Instant {
        // Relaxed: see `Shared`.
        Instant::from_nanos(self.shared.now.load(Ordering::Relaxed))
    }

    fn coarse(&self) -> Instant {
        // Relaxed: see `Shared`.
        Instant::from_nanos(self.shared.coarse.load(Ordering::Relaxed))
    }

    fn wall(&self) -> SystemTime {
        // Relaxed: see `Shared`.
        SystemTime::UNIX_EPOCH + Duration::from_nanos(self.shared.wall.load(Ordering::Relaxed))
    }
}
