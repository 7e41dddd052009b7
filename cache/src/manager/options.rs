//! Settings of a cache manager, and their validation.

use std::fmt;
use std::time::Duration;

use folio_range_cache::EvictionOptions;

use crate::permits::PermitOptions;

/// Settings of a [`CacheManager`](crate::CacheManager). All can be changed at run time.
///
/// ```
/// use folio_cache::CacheOptions;
///
/// let options = CacheOptions::default();
/// assert_eq!((options.budget, options.reads.budget), (256 << 20, 64 << 20));
/// assert_eq!((options.evict_above_permille, options.evict_to_permille), (980, 900));
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CacheOptions {
    /// The limit on the total [weight](crate::Weigh) of cached entries, in bytes.
    ///
    /// The memory of pages and of the index [counts too](EvictionOptions::budget), beyond its first 4 MiB.
    /// Inserts can exceed the budget by up to 25% until eviction catches up. A budget of 0 disables caching.
    /// Defaults to 256 MiB.
    pub budget: u64,
    /// The high watermark, in thousandths of the budget. An insert above it schedules an eviction pass.
    ///
    /// Must be at most 1000. Defaults to 980.
    pub evict_above_permille: u32,
    /// The low watermark, in thousandths of the budget. A pass that evicts by weight stops at it.
    ///
    /// Must be at most `evict_above_permille`. Defaults to 900.
    pub evict_to_permille: u32,
    /// The age at which an entry with no expected reads is evicted. Defaults to 1 second.
    pub ttl: Duration,
    /// The interval between passes that evict entries older than `ttl`.
    ///
    /// After 128 consecutive passes that each evict fewer than 1,024 entries and at most 1/64 of the high
    /// watermark, passes are up to 16 times as far apart, but not more than a quarter of `ttl`, until one evicts
    /// more. Must be greater than 0. Defaults to 10 milliseconds.
    pub pass_interval: Duration,
    /// The maximum number of times an entry with expected reads is requeued instead of evicted. Defaults
    /// to 5.
    pub max_requeues: u32,
    /// Whether eviction requeues an entry that was looked up since it was inserted or last requeued.
    ///
    /// Defaults to `false`.
    pub extend_recently_accessed: bool,
    /// The limits on reads in flight, which apply even if caching is disabled. Defaults to a 64 MiB budget.
    pub reads: PermitOptions,
}

impl Default for CacheOptions {
    fn default() -> Self {
        let EvictionOptions { max_requeues, extend_recently_accessed, .. } = EvictionOptions::default();
        Self {
            budget: 256 << 20,
            evict_above_permille: 980,
            evict_to_permille: 900,
            ttl: Duration::from_secs(1),
            pass_interval: Duration::from_millis(10),
            max_requeues,
            extend_recently_accessed,
            reads: PermitOptions::default(),
        }
    }
}

/// Returns `of * thousandths / 1000`, without intermediate overflow.
fn permille(of: u64, thousandths: u32) -> u64 {
    let part = u128::from(of) * u128::from(thousandths) / 1000;
    u64::try_from(part).unwrap_or(of)
}

impl CacheOptions {
    pub(super) fn check(&self) -> Result<(), CacheOptionsError> {
        let &Self { evict_above_permille: above, evict_to_permille: to, pass_interval, .. } = self;
        if above > 1000 {
            return Err(CacheOptionsError::EvictAbove { permille: above });
        }
        if to > above {
            return Err(CacheOptionsError::EvictTo { permille: to, above });
        }
        if pass_interval.is_zero() {
            return Err(CacheOptionsError::ZeroInterval);
        }

        Ok(())
    }

    pub(super) fn eviction(&self) -> EvictionOptions {
        EvictionOptions {
            max_requeues: self.max_requeues,
            extend_recently_accessed: self.extend_recently_accessed,
            budget: self.budget,
        }
    }

    /// Returns the high watermark as a weight.
    pub(super) fn above(&self) -> u64 {
        permille(self.budget, self.evict_above_permille)
    }

    /// Returns the low watermark as a weight.
    pub(super) fn to(&self) -> u64 {
        permille(self.budget, self.evict_to_permille)
    }
}

/// The error returned when [`CacheOptions`] are invalid or cannot be applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum CacheOptionsError {
    /// `evict_above_permille` is greater than 1000.
    EvictAbove {
        /// The value of `evict_above_permille`.
        permille: u32,
    },
    /// `evict_to_permille` is greater than `evict_above_permille`.
    EvictTo {
        /// The value of `evict_to_permille`.
        permille: u32,
        /// The value of `evict_above_permille`.
        above: u32,
    },
    /// `pass_interval` is 0.
    ZeroInterval,
    /// The manager is closed.
    Closed,
}

impl fmt::Display for CacheOptionsError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::EvictAbove { permille } => {
                write!(f, "`evict_above_permille` must be at most 1000, got {permille}")
            }
            Self::EvictTo { permille, above } => {
                write!(
                    f,
                    "`evict_to_permille` must be at most `evict_above_permille` ({above}), got {permille}"
                )
            }
            Self::ZeroInterval => f.write_str("`pass_interval` must be greater than 0"),
            Self::Closed => f.write_str("the cache manager is closed"),
        }
    }
}

impl std::error::Error for CacheOptionsError {}
