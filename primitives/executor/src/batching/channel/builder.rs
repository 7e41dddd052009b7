//! The settings of a channel.

use std::fmt;
use std::time::Duration;

use folio_sync::Rejected;
use folio_sync::timers::Timers;

use super::Receiver;
#[cfg(doc)]
use super::{Batch, Call};
use crate::{Builder, ConfigError, Failure, Sender};

/// Returns a builder for a channel whose receiver gets its tasks in batches.
///
/// The channel starts no worker, and works on any async runtime or with none.
///
/// ```
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// let (rows, mut batches) = folio_executor::channel().max_items(500).max_queued(4096).open()?;
///
/// let consumer = tokio::spawn(async move {
///     let mut total = 0;
///     while let Some(batch) = batches.recv().await {
///         total += batch.iter().sum::<u32>();
///     }
///     total
/// });
///
/// for row in 1..=10 {
///     rows.submit_async(row).await?;
/// }
/// drop(rows); // the receiver gets the remaining rows, and then `None`
/// assert_eq!(consumer.await?, 55);
/// # Ok(())
/// # }
/// # tokio::runtime::Builder::new_current_thread().build()?.block_on(example())?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// To return a result to each caller, make the tasks [`Call`]s.
pub fn channel<T: Send + 'static>() -> ChannelBuilder<T> {
    // The receiver takes the tasks itself, so the handler is never called.
    ChannelBuilder(Builder::new(drop).strict_max_weight(true))
}

/// Configures and opens a [`channel`].
#[must_use = "a builder does nothing until `open` is called"]
pub struct ChannelBuilder<T>(Builder<T>);

impl<T: Send + 'static> ChannelBuilder<T> {
    /// Sets the maximum number of tasks in a [`Batch`].
    ///
    /// 0 and 1 both disable batching. Defaults to 1024.
    pub fn max_items(self, tasks: usize) -> Self {
        Self(self.0.max_items(tasks))
    }

    /// Sets the maximum total [weight](Self::weigh) of a batch.
    ///
    /// A task that is heavier than the limit gets a batch of its own. 0 means unlimited. Defaults to 5,242,880, which
    /// is 5 MiB if weights are in bytes.
    pub fn max_weight(self, weight: u64) -> Self {
        Self(self.0.max_weight(weight))
    }

    /// Sets how long a batch that is not full waits for more tasks before it can be received.
    ///
    /// The wait begins with the batch's first task or, for tasks that did not fit into the previous batch, when that
    /// batch is received. It does not depend on whether the receiver is waiting, so a cancelled `recv` does not restart
    /// it. It ends early once the batch reaches [`max_items`](Self::max_items) or [`max_weight`](Self::max_weight), the
    /// queue is full, or the channel is flushed or closed. Defaults to zero, with which a batch has the tasks that are
    /// queued when it is received.
    ///
    /// # Memory
    /// Each batch that waits allocates a timer. Unless [`timers`](Self::timers) is set, the first one starts a thread,
    /// which exits once both ends of the channel have been dropped.
    ///
    /// # Progress
    /// The submissions that start and that fill a batch briefly lock the timers.
    pub fn max_delay(self, delay: Duration) -> Self {
        Self(self.0.max_delay(delay))
    }

    /// Sets the timers that measure [`max_delay`](Self::max_delay).
    ///
    /// Channels can share one thread through an `Arc` of `folio_executor::timers::ThreadTimers`. If the timers reject
    /// or drop a timer, its batch can be received at once.
    pub fn timers(self, timers: impl Timers + 'static) -> Self {
        Self(self.0.timers(timers))
    }

    /// Sets the function that returns a task's weight, such as its size in bytes. See [`Builder::weigh`].
    pub fn weigh(self, weigh: impl Fn(&T) -> u64 + Send + Sync + 'static) -> Self {
        Self(self.0.weigh(weigh))
    }

    /// Sets the maximum number of tasks that have not been received.
    ///
    /// At the limit, [`submit`](Sender::submit) fails, and [`submit_async`](Sender::submit_async) and
    /// [`submit_blocking`](Sender::submit_blocking) wait. Receiving a batch frees its capacity, so the consumer must
    /// limit how many batches it holds.
    ///
    /// Must be between 1 and 268,435,455, which is the default.
    pub fn max_queued(self, tasks: usize) -> Self {
        Self(self.0.max_queued(tasks))
    }

    /// Sets the maximum total weight of the tasks that have not been received. See [`Builder::max_queued_weight`].
    pub fn max_queued_weight(self, weight: u64) -> Self {
        Self(self.0.max_queued_weight(weight))
    }

    /// Sets the function that gets the tasks that are still queued when the receiver is dropped.
    ///
    /// It is called with one task at a time, in order, by the thread that drops the receiver or by a concurrent
    /// producer. By default, the tasks are dropped.
    pub fn on_rejected(self, handler: impl FnMut(Rejected<T>) + Send + 'static) -> Self {
        Self(self.0.on_rejected(handler))
    }

    /// Sets the callback that receives panics in the weigher, the reject handler and the timers.
    ///
    /// It also receives those in the wakers of the receiver and of callers that wait for capacity.
    pub fn on_failure(self, sink: impl Fn(Failure) + Send + Sync + 'static) -> Self {
        Self(self.0.on_failure(sink))
    }

    /// Opens the channel, and returns its first sender and its receiver.
    ///
    /// # Errors
    /// Returns [`ConfigError`] if `max_queued` is out of range, or if `max_queued_weight` is set without a weigher.
    pub fn open(self) -> Result<(Sender<T>, Receiver<T>), ConfigError> {
        self.0.build_core(None).map(super::open)
    }
}

impl<T> fmt::Debug for ChannelBuilder<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ChannelBuilder").field(&self.0).finish()
    }
}
