//! The totals of what all connections have in transit.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::SlowOutput;
use crate::limits::Total;

/// Each kind of input is limited to [`max_buffered_bytes`](crate::limits::Limits::max_buffered_bytes). Output is
/// limited by [`max_stalled_bytes`](crate::config::Settings::max_stalled_bytes) and
/// [`max_slow_bytes`](crate::config::Settings::max_slow_bytes).
pub struct Buffers {
    /// The large frames of the binary protocol that are being received.
    pub frames: Pool,
    /// The output of the connections whose sockets are full.
    pub blocked_output: Total,
    /// The large WebSocket messages that are being received or published.
    ///
    /// These become frames, so sharing that pool could deadlock.
    pub websocket_messages: Pool,
    /// The messages that WebSocket producers have sent, and that have no receipt.
    pub websocket_pending: Total,
    /// The number of producers that share that total.
    pub websocket_producers: Total,
    /// The buffers of the WebSocket sessions whose clients are stalled.
    pub websocket_stalled: Total,
    /// The large entries that WebSocket sessions have begun to copy and encode within the last seconds.
    pub websocket_deliveries: Pool,
    /// The large entries that WebSocket sessions have begun to decompress within the last seconds.
    ///
    /// A session waits for this space while it holds the compressed entry, so sharing that pool could deadlock.
    pub websocket_decompression: Pool,
    /// The number of WebSocket consumers and readers, which share a limit on the entries that they prefetch.
    pub websocket_consumers: Total,
    /// The output that connections and sessions retain for more than a second, while their clients make progress.
    pub slow_output: SlowOutput,
    /// The output that sessions and their pipes retain while their clients are stalled.
    ///
    /// It can last indefinitely, so it must not take the room of `slow_output`.
    pub idle_output: SlowOutput,
    /// The large responses of the admin API that their clients have not read.
    pub unread_responses: Total,
}

impl Buffers {
    pub(crate) fn new(max_bytes: usize, max_slow_bytes: usize) -> Self {
        Self {
            frames: Pool::new(max_bytes),
            blocked_output: Total::default(),
            websocket_messages: Pool::new(max_bytes),
            websocket_pending: Total::default(),
            websocket_producers: Total::default(),
            websocket_stalled: Total::default(),
            websocket_deliveries: Pool::new(max_slow_bytes / 2),
            websocket_decompression: Pool::new(max_slow_bytes / 2),
            websocket_consumers: Total::default(),
            slow_output: SlowOutput::new(max_slow_bytes),
            idle_output: SlowOutput::new(max_slow_bytes),
            unread_responses: Total::default(),
        }
    }

    pub(crate) fn input_bytes(&self) -> usize {
        // A large WebSocket message that is being published counts in both totals.
        self.frames.used_bytes() + self.websocket_messages.used_bytes().max(self.websocket_pending.get())
    }

    pub(crate) fn output_bytes(&self) -> usize {
        // Most claimed output is also blocked or stalled.
        let blocked = self.blocked_output.get() + self.websocket_stalled.get();
        let claimed = self.slow_output.bytes() + self.idle_output.bytes();
        let pooled = self.websocket_deliveries.used_bytes() + self.websocket_decompression.used_bytes();
        blocked.max(claimed) + pooled + self.unread_responses.get()
    }
}

/// Buffer space that connections wait for in turn, with one permit for each byte.
pub struct Pool {
    permits: Arc<Semaphore>,
    waiting: Total,
    max_bytes: usize,
}

impl Pool {
    fn new(max_bytes: usize) -> Self {
        let max_bytes = max_bytes.min(Semaphore::MAX_PERMITS);
        Self { permits: Arc::new(Semaphore::new(max_bytes)), waiting: Total::default(), max_bytes }
    }

    /// Waits for `bytes`, or for the whole pool if that is smaller.
    pub fn acquire(&self, bytes: usize) -> BoxFuture<'static, OwnedSemaphorePermit> {
        let count = u32::try_from(bytes.min(self.max_bytes)).unwrap_or(u32::MAX);
        let permits = Arc::clone(&self.permits);
        let waiting = self.waiting.add(1);
        Box::pin(async move {
            let _waiting = waiting;
            permits.acquire_many_owned(count).await.expect("the semaphore is never closed")
        })
    }

    /// Returns the number of [`acquire`](Self::acquire) calls that have not completed.
    pub fn waiters(&self) -> usize {
        self.waiting.get()
    }

    fn used_bytes(&self) -> usize {
        self.max_bytes - self.permits.available_permits()
    }
}
