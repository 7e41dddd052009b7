//! The settings of a channel.

use std::fmt;
use std::time::Duration;

use folio_sync::Rejected;
use folio_sync::timers::Timers;

use super::receiver::Receiver;
use crate::failure::Failure;
use crate::producer::sender::Sender;
use crate::settings::{ConfigError, Settings};
use crate::shared::RejectHandler;

/// Returns a builder for a channel whose receiver gets its tasks in batches.
///
/// The channel has no worker, and works on any async runtime or with none.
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
/// To return a result to each caller, make the tasks [`Call`](crate::Call)s.
pub fn channel<T: Send + 'static>() -> ChannelBuilder<T> {
    ChannelBuilder { settings: Settings::default(), on_rejected: Box::new(drop) }
}

/// Configures and opens a [`channel()`].
#[must_use = "a builder does nothing until `open` is called"]
pub struct ChannelBuilder<T> {
    settings: Settings<T>,
    on_rejected: RejectHandler<T>,
}

impl<T: Send + 'static> ChannelBuilder<T> {
    /// Sets the maximum number of tasks in a [`Batch`](crate::Batch).
    ///
    /// 0 and 1 both disable batching. Defaults to 1024.
    pub fn max_items(mut self, tasks: usize) -> Self {
        self.settings.max_items = tasks;
        self
    }

    /// Sets the maximum total [weight](Self::weigh) of a batch.
    ///
    /// A task that is heavier than the limit gets a batch of its own. 0 means unlimited. Defaults to 5,242,880, which
    /// is 5 MiB if weights are in bytes.
    pub fn max_weight(mut self, weight: u64) -> Self {
        self.settings.max_weight = weight;
        self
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
    /// Each batch that waits allocates a timer. All queues without [`timers`](Self::timers) of their own share one
    /// thread, which exits once they have been dropped.
    ///
    /// # Progress
    /// The submissions that start and that fill a batch briefly lock the timers.
    pub fn max_delay(mut self, delay: Duration) -> Self {
        self.settings.max_delay = delay;
        self
    }

    /// Sets the timers that measure [`max_delay`](Self::max_delay).
    ///
    /// The default timers follow the system's clock. To follow tokio's, which a test can pause, pass a `TokioTimers` of
    /// the `tokio` feature. If the timers reject or drop a timer, its batch can be received at once.
    pub fn timers(mut self, timers: impl Timers + 'static) -> Self {
        self.settings.timers = Some(Box::new(timers));
        self
    }

    /// Sets the function that returns a task's weight, such as its size in bytes. See
    /// [`Builder::weigh`](crate::Builder::weigh).
    pub fn weigh(mut self, weigh: impl Fn(&T) -> u64 + Send + Sync + 'static) -> Self {
        self.settings.weigher = Some(Box::new(weigh));
        self
    }

    /// Sets the maximum number of tasks that have not been received.
    ///
    /// At the limit, [`submit`](Sender::submit) fails, and [`submit_async`](Sender::submit_async) and
    /// [`submit_blocking`](Sender::submit_blocking) wait. Receiving a batch frees its capacity, so the consumer must
    /// limit how many batches it holds.
    ///
    /// Must be between 1 and 268,435,455. Defaults to 65,536.
    pub fn max_queued(mut self, tasks: usize) -> Self {
        self.settings.max_queued = tasks;
        self
    }

    /// Sets the maximum total weight of the tasks that have not been received. See
    /// [`Builder::max_queued_weight`](crate::Builder::max_queued_weight).
    pub fn max_queued_weight(mut self, weight: u64) -> Self {
        self.settings.max_queued_weight = weight;
        self
    }

    /// Sets the function that gets the tasks that are still queued when the receiver is dropped.
    ///
    /// It is called with one task at a time, in order, by the thread that drops the receiver. By default, the tasks are
    /// dropped.
    pub fn on_rejected(mut self, handler: impl FnMut(Rejected<T>) + Send + 'static) -> Self {
        self.on_rejected = Box::new(handler);
        self
    }

    /// Sets the callback that receives panics in the weigher, the reject handler and the timers.
    ///
    /// It also receives those in the wakers of the receiver and of callers that wait for capacity.
    pub fn on_failure(mut self, sink: impl Fn(Failure) + Send + Sync + 'static) -> Self {
        self.settings.on_failure = Box::new(sink);
        self
    }

    /// Opens the channel, and returns its first sender and its receiver.
    ///
    /// # Errors
    /// Returns [`ConfigError`] if `max_queued` is out of range, or if `max_queued_weight` is set without a weigher.
    pub fn open(self) -> Result<(Sender<T>, Receiver<T>), ConfigError> {
        let receiver = Receiver::new(self.settings.build(None)?, self.on_rejected);
        Ok((Sender::of_channel(receiver.link.clone()), receiver))
    }
}

impl<T> fmt::Debug for ChannelBuilder<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.settings.debug("ChannelBuilder", f)
    }
}
