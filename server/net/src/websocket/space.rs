//! The buffer space in which a session copies, decompresses and encodes large entries.
//!
//! Unlike a connection of the binary protocol, a session cannot share a payload with the others. A message for many
//! sessions would thus be copied for each at once, so they take turns in a pool. Entries are decompressed in a second
//! pool. A session whose client takes longer than a second leaves both, and claims its buffers as slow output.

use std::task::{Context, Poll, ready};

use folio_service::limits::SMALL_FRAME_BYTES;
use folio_service::memory::{Buffers, Claim, Claimant, Pool, Retained};
use futures_util::future::BoxFuture;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;

use super::closure::Closure;
use crate::socket::{MIN_PROGRESS_BYTES, STALL_TIMEOUT};

/// The space that an entry needs for each of its bytes: the entry, and the growing buffer with its payload as Base64.
const SPACE_PER_BYTE: usize = 3;

/// A place in the queue for one of the pools.
///
/// Space that is granted to a request that is not polled is lost to all others, so such a request must be cancelled.
#[derive(Default)]
pub(super) struct Request(Option<BoxFuture<'static, OwnedSemaphorePermit>>);

impl Request {
    pub(super) fn is_waiting(&self) -> bool {
        self.0.is_some()
    }

    pub(super) fn cancel(&mut self) {
        self.0 = None;
    }

    /// Waits for the space in which an entry of `bytes` is received and encoded, and adds it to `space`.
    pub(super) fn poll_to_receive(
        &mut self,
        context: &mut Context<'_>,
        buffers: &Buffers,
        space: &mut Space,
        bytes: usize,
    ) -> Poll<()> {
        let granted = ready!(self.poll(context, &buffers.websocket_deliveries, bytes));
        match &mut space.received {
            Some(held) => held.permit.merge(granted.permit),
            None => space.received = Some(granted),
        }
        Poll::Ready(())
    }

    /// Waits for the space in which `bytes` are decompressed and encoded. It replaces that of the previous entry.
    pub(super) fn poll_to_decompress(
        &mut self,
        context: &mut Context<'_>,
        buffers: &Buffers,
        space: &mut Space,
        bytes: usize,
    ) -> Poll<()> {
        // Waiting for a pool while holding a part of it could deadlock.
        space.decompressed = None;
        space.decompressed = Some(ready!(self.poll(context, &buffers.websocket_decompression, bytes)));
        Poll::Ready(())
    }

    fn poll(&mut self, context: &mut Context<'_>, pool: &Pool, bytes: usize) -> Poll<Held> {
        let acquire = || pool.acquire(bytes.saturating_mul(SPACE_PER_BYTE));
        let permit = ready!(self.0.get_or_insert_with(acquire).as_mut().poll(context));
        self.0 = None;
        Poll::Ready(Held { permit, since: Instant::now() })
    }
}

/// A session's part of a pool.
struct Held {
    permit: OwnedSemaphorePermit,
    since: Instant,
}

/// What one session has taken from the pools, or claimed as slow output.
#[derive(Default)]
pub(super) struct Space {
    received: Option<Held>,
    decompressed: Option<Held>,
    claim: Option<Claim>,
}

impl Space {
    pub(super) fn is_in_use(&self) -> bool {
        self.is_in_pool() || self.claim.is_some()
    }

    pub(super) fn is_in_pool(&self) -> bool {
        self.received.is_some() || self.decompressed.is_some()
    }

    /// Gives back the space that a session with `buffered_bytes` of entries and messages does not need.
    pub(super) fn shrink_to(&mut self, buffered_bytes: usize) {
        if buffered_bytes <= SMALL_FRAME_BYTES {
            *self = Self::default();
            return;
        }

        let needed = buffered_bytes.saturating_mul(SPACE_PER_BYTE);
        for Held { permit, .. } in self.received.iter_mut().chain(&mut self.decompressed) {
            drop(permit.split(permit.num_permits().saturating_sub(needed)));
        }
    }

    /// Leaves the pools early if there is room to claim `buffered_bytes`, which the client cannot take yet.
    pub(super) fn set_aside(&mut self, buffers: &Buffers, buffered_bytes: usize) {
        let retained = Retained { own_bytes: buffered_bytes, shared: Vec::new() };
        if self.is_in_pool() && buffers.idle_output.renew(&mut self.claim, retained, Claimant::Optional) {
            self.received = None;
            self.decompressed = None;
        }
    }

    /// Claims the session's buffers, unless it has only just entered a pool. Fails if there is no room for them.
    ///
    /// Up to `exempt_bytes` need no claim. `progress_bytes` is what the client has transferred in the last second.
    pub(super) fn on_tick(
        &mut self,
        buffers: &Buffers,
        buffered_bytes: usize,
        exempt_bytes: usize,
        progress_bytes: usize,
    ) -> Result<(), Closure> {
        for held in [&mut self.received, &mut self.decompressed] {
            held.take_if(|held| held.since.elapsed() >= STALL_TIMEOUT);
        }
        if self.is_in_pool() {
            return Ok(());
        }

        // At the current rate, the buffers would be empty well before the next tick.
        if buffered_bytes <= exempt_bytes.max(progress_bytes / 2) {
            self.claim = None;
            return Ok(());
        }

        let retained = Retained { own_bytes: buffered_bytes, shared: Vec::new() };
        let has_room = if progress_bytes < MIN_PROGRESS_BYTES {
            buffers.idle_output.renew(&mut self.claim, retained, Claimant::Stalled)
        } else {
            buffers.slow_output.renew(&mut self.claim, retained, Claimant::Slow)
        };
        if has_room {
            return Ok(());
        }
        Err(Closure::new(CloseCode::Again, "the client reads too slowly while the server's buffers are full"))
    }
}
