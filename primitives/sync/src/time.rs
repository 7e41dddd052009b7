//! An injectable [`Clock`] trait and its system implementation.
//!
//! # Guarantees
//! Monotonic time never decreases, and the coarse time is never ahead of the precise time. `SystemClock`
//! never blocks or allocates. Its wall-clock time comes from the OS and may jump.
//!
//! # Protocol
//! One atomic caches the latest time read by any thread. [`now`](Clock::now) advances it and
//! [`coarse`](Clock::coarse) loads it. An `Upkeep` thread calls `now` periodically until its stop flag is
//! set. An uncached `SystemClock` has no such atomic, and relies on the OS clock being monotonic.
//!
//! # Orderings
//! All operations are Relaxed:
//!
//! * The cached time publishes no other data, and `fetch_max` alone keeps it monotonic.
//! * The `Upkeep` thread only needs to observe its stop flag eventually, and is then joined.
//!
//! # Limits
//! Reading the clock does not synchronize threads. Without an `Upkeep`, the coarse time advances only when
//! `now` is called. Times are `u64` nanoseconds and saturate after about 584 years.

use std::ops::{Add, Sub};
use std::time::{Duration, SystemTime};

/// A reading of a monotonic [`Clock`], in nanoseconds since that clock's origin.
///
/// Instants from different clocks must not be compared. Arithmetic saturates.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Instant(u64);

impl Instant {
    /// The instant at which a clock starts.
    pub const ORIGIN: Self = Self(0);

    /// Creates an instant `nanos` nanoseconds after the origin.
    pub const fn from_nanos(nanos: u64) -> Self {
        Self(nanos)
    }

    /// Returns the number of nanoseconds since the origin.
    pub const fn as_nanos(self) -> u64 {
        self.0
    }

    /// Returns the time elapsed from `earlier` to `self`, or zero if `earlier` is later than `self`.
    pub const fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

/// Converts a duration to nanoseconds, saturating at `u64::MAX`.
pub(crate) fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

impl Add<Duration> for Instant {
    type Output = Self;

    fn add(self, later: Duration) -> Self {
        Self(self.0.saturating_add(nanos(later)))
    }
}

impl Sub<Duration> for Instant {
    type Output = Self;

    fn sub(self, earlier: Duration) -> Self {
        Self(self.0.saturating_sub(nanos(earlier)))
    }
}

/// A source of monotonic and wall-clock time.
pub trait Clock: Send + Sync {
    /// Returns the precise monotonic time, which never decreases.
    fn now(&self) -> Instant;

    /// Returns a cached monotonic time, at the cost of one load instead of a clock read.
    ///
    /// The result is never ahead of [`now`](Self::now) and never decreases on a given thread. How far it lags
    /// depends on how often the cache is refreshed.
    fn coarse(&self) -> Instant;

    /// Returns the wall-clock time, which may jump forward or backward.
    fn wall(&self) -> SystemTime;
}

impl<C: Clock + ?Sized> Clock for crate::Arc<C> {
    fn now(&self) -> Instant {
        (**self).now()
    }

    fn coarse(&self) -> Instant {
        (**self).coarse()
    }

    fn wall(&self) -> SystemTime {
        (**self).wall()
    }
}

#[cfg(any(not(any(loom, shuttle)), all(test, loom)))]
pub use system::{SystemClock, Upkeep};

#[cfg(any(not(any(loom, shuttle)), all(test, loom)))]
mod system {
    use std::fmt;

    use super::{Clock, Duration, Instant, SystemTime, nanos};
    use crate::Arc;
    use crate::atomic::{AtomicBool, AtomicU64, Ordering};
    use crate::thread;

    /// A [`Clock`] backed by the operating system's clocks.
    ///
    /// The coarse time is the latest value that [`now`](Clock::now) returned to any thread. Use an [`Upkeep`]
    /// to refresh it periodically, or an [uncached](Self::uncached) clock if it is rarely needed.
    ///
    /// ```
    /// use folio_sync::time::{Clock, SystemClock};
    ///
    /// let clock = SystemClock::new();
    /// let now = clock.now();
    /// assert!(clock.coarse() >= now && clock.coarse() <= clock.now());
    /// ```
    ///
    /// # Progress
    /// Lock-free. `now` costs one OS clock read and one read-modify-write. `coarse` costs one load.
    pub struct SystemClock {
        origin: std::time::Instant,
        /// The latest reading in nanoseconds, or 0 if the clock has not been read yet. `None` if uncached.
        recent: Option<AtomicU64>,
    }

    impl SystemClock {
        /// Creates a clock whose origin is the current time.
        pub fn new() -> Self {
            Self { origin: std::time::Instant::now(), recent: Some(AtomicU64::new(0)) }
        }

        /// Creates a clock that writes no shared memory, for many threads that read the precise time.
        ///
        /// It caches no time, so both [`now`](Clock::now) and [`coarse`](Clock::coarse) cost one OS clock read.
        ///
        /// ```
        /// use folio_sync::time::{Clock, SystemClock};
        ///
        /// let clock = SystemClock::uncached();
        /// assert!(clock.now() <= clock.coarse());
        /// ```
        pub fn uncached() -> Self {
            Self { recent: None, ..Self::new() }
        }
    }

    impl Default for SystemClock {
        fn default() -> Self {
            Self::new()
        }
    }

    impl fmt::Debug for SystemClock {
        fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.debug_struct("SystemClock").finish_non_exhaustive()
        }
    }

    impl Clock for SystemClock {
        fn now(&self) -> Instant {
            let now = nanos(self.origin.elapsed()).max(1);
            let Some(recent) = &self.recent else { return Instant(now) };
            // Relaxed: publishes no other data. `fetch_max` keeps both the precise and the coarse time
            // monotonic across threads.
            let before = recent.fetch_max(now, Ordering::Relaxed);
            Instant(now.max(before))
        }

        fn coarse(&self) -> Instant {
            // Relaxed: publishes no other data.
            match self.recent.as_ref().map_or(0, |recent| recent.load(Ordering::Relaxed)) {
                0 => self.now(),
                recent => Instant(recent),
            }
        }

        fn wall(&self) -> SystemTime {
            SystemTime::now()
        }
    }

    /// A background thread that refreshes a clock's coarse time until this handle is dropped.
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// use folio_sync::Arc;
    /// use folio_sync::time::{Clock, SystemClock, Upkeep};
    ///
    /// let clock = Arc::new(SystemClock::new());
    /// let upkeep = Upkeep::start(Arc::clone(&clock), Duration::from_millis(1)).unwrap();
    /// let earlier = clock.coarse();
    /// while clock.coarse() == earlier {
    ///     std::thread::yield_now();
    /// }
    /// drop(upkeep);
    /// ```
    pub struct Upkeep {
        stop: Arc<AtomicBool>,
        thread: Option<thread::JoinHandle<()>>,
    }

    impl Upkeep {
        /// Spawns a thread that reads `clock` every `interval`, or continuously if `interval` is zero.
        ///
        /// # Errors
        /// Returns an error if the OS fails to create the thread.
        pub fn start(clock: Arc<SystemClock>, interval: Duration) -> std::io::Result<Self> {
            let stop = Arc::new(AtomicBool::new(false));
            let stopped = Arc::clone(&stop);
            let thread = thread::Builder::new().name("folio-clock".into()).spawn(move || {
                // Relaxed: the thread only needs to observe the flag eventually.
                while !stopped.load(Ordering::Relaxed) {
                    clock.now();
                    thread::park_timeout(interval);
                }
            })?;
            Ok(Self { stop, thread: Some(thread) })
        }
    }

    impl Drop for Upkeep {
        fn drop(&mut self) {
            // Relaxed: the thread only needs to observe the flag eventually.
            self.stop.store(true, Ordering::Relaxed);
            if let Some(thread) = self.thread.take() {
                thread.thread().unpark();
                // The thread runs no user code, so there is no panic to propagate.
                let _ended = thread.join();
            }
        }
    }

    impl fmt::Debug for Upkeep {
        fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.debug_struct("Upkeep").finish_non_exhaustive()
        }
    }
}
