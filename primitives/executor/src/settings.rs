//! The settings that channels and handlers have in common.

use std::error::Error;
use std::fmt;
use std::time::Duration;

use folio_sync::timers::Timers;
use folio_sync::{Arc, SerialExecutor};

use crate::delay::Delay;
use crate::line::Line;
use crate::progress::consumer::{Consumer, FailureSink};
use crate::queue::word::MAX_USED;
use crate::queue::{Limits, Queue};
use crate::shared::{Shared, Weigher};

/// The error returned for invalid settings of an executor or a [`channel`](crate::channel()).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ConfigError {
    /// [`max_queued`](crate::Builder::max_queued) is 0 or greater than 268,435,455. Contains the invalid value.
    MaxQueued(usize),
    /// [`max_queued_weight`](crate::Builder::max_queued_weight) is set without [`weigh`](crate::Builder::weigh).
    NoWeigher,
    /// [`max_delay`](crate::Builder::max_delay) is set without [`timers`](crate::Builder::timers) under loom or
    /// shuttle, which have no timer thread.
    NoTimers,
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::MaxQueued(given) => write!(f, "`max_queued` must be between 1 and {MAX_USED}, not {given}"),
            Self::NoWeigher => f.write_str("`max_queued_weight` requires a weigher; set one with `weigh`"),
            Self::NoTimers => f.write_str("`max_delay` requires timers in a model; set them with `timers`"),
        }
    }
}

impl Error for ConfigError {}

/// The values as the user has set them. The builders' methods describe them.
pub(crate) struct Settings<T> {
    pub(crate) max_items: usize,
    pub(crate) max_weight: u64,
    pub(crate) max_queued: usize,
    pub(crate) max_queued_weight: u64,
    pub(crate) max_delay: Duration,
    pub(crate) timers: Option<Box<dyn Timers>>,
    pub(crate) weigher: Option<Weigher<T>>,
    pub(crate) on_failure: FailureSink,
}

impl<T> Default for Settings<T> {
    fn default() -> Self {
        Self {
            max_items: 1024,
            max_weight: 5 << 20,
            max_queued: 65_536,
            max_queued_weight: 0,
            max_delay: Duration::ZERO,
            timers: None,
            weigher: None,
            on_failure: Box::new(|_| ()),
        }
    }
}

impl<T> Settings<T> {
    /// Creates the shared state of a handler that runs on `delegate`, or else of a channel.
    pub(crate) fn build<const N: usize>(
        self,
        delegate: Option<Box<dyn SerialExecutor>>,
    ) -> Result<Arc<Shared<T, N>>, ConfigError> {
        let max_queued = u32::try_from(self.max_queued).ok().filter(|tasks| (1..=MAX_USED).contains(tasks));
        let max_queued = max_queued.ok_or(ConfigError::MaxQueued(self.max_queued))?;
        let max_queued_weight = Some(self.max_queued_weight).filter(|weight| *weight > 0);
        if max_queued_weight.is_some() && self.weigher.is_none() {
            return Err(ConfigError::NoWeigher);
        }

        let limits = Limits {
            max_items: u32::try_from(self.max_items).unwrap_or(u32::MAX).max(1),
            max_weight: if self.max_weight == 0 { u64::MAX } else { self.max_weight }
                .min(Limits::NONE.max_weight),
        };

        let mut delay = None;
        if !self.max_delay.is_zero() {
            let timers = self.timers.or_else(default_timers).ok_or(ConfigError::NoTimers)?;
            // A batch cannot grow beyond the queue's bounds, so reaching them also fills it.
            let full_tasks = limits.max_items.min(max_queued);
            let full_weight = limits.max_weight.min(max_queued_weight.unwrap_or(u64::MAX));
            delay = Some(Box::new(Delay::new(self.max_delay, timers, full_tasks, full_weight)));
        }

        Ok(Arc::new(Shared {
            // Only a receiver without a delay needs no wake-up until it asks for one.
            queue: Queue::new(delegate.is_some() || delay.is_some()),
            weigher: self.weigher,
            delay,
            consumer: Arc::new(Consumer::new(delegate, self.on_failure)),
            limits,
            line: Line::new(max_queued, max_queued_weight),
        }))
    }

    pub(crate) fn debug(&self, name: &str, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct(name)
            .field("max_items", &self.max_items)
            .field("max_weight", &self.max_weight)
            .field("max_queued", &self.max_queued)
            .field("max_queued_weight", &self.max_queued_weight)
            .field("max_delay", &self.max_delay)
            .finish_non_exhaustive()
    }
}

/// Returns the timers that all queues share. Their thread exits once the last of those queues is dropped.
#[cfg(not(any(loom, shuttle)))]
#[allow(clippy::unnecessary_wraps, reason = "the loom and shuttle version returns `None`")]
#[allow(clippy::disallowed_types, reason = "this is not compiled for models")]
pub(crate) fn default_timers() -> Option<Box<dyn Timers>> {
    use std::sync::{Mutex, PoisonError};

    use folio_sync::Weak;
    use folio_sync::timers::ThreadTimers;

    static SHARED: Mutex<Option<Weak<ThreadTimers>>> = Mutex::new(None);

    let mut shared = SHARED.lock().unwrap_or_else(PoisonError::into_inner);
    let timers = shared.as_ref().and_then(Weak::upgrade).unwrap_or_else(|| Arc::new(ThreadTimers::new()));
    *shared = Some(Arc::downgrade(&timers));
    Some(Box::new(timers))
}

#[cfg(any(loom, shuttle))]
pub(crate) fn default_timers() -> Option<Box<dyn Timers>> {
    None
}
