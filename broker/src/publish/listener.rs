//! Producer callbacks and publish results.

use folio_ledger::Position;
use folio_sync::Arc;
use folio_sync::time::Instant;

use super::Stored;
use crate::error::{CloseReason, PublishError};

/// The result of a successful publish.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Published {
    /// The message was stored at this position.
    At(Position),
    /// Deduplication found that the sequence ID was already stored, so the message was not stored again.
    Duplicate,
}

impl Published {
    /// Returns the position at which the message was stored, or `None` for a duplicate.
    pub const fn position(self) -> Option<Position> {
        match self {
            Self::At(position) => Some(position),
            Self::Duplicate => None,
        }
    }
}

/// Indicates whether a producer should pause before it publishes more messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use = "ignoring backpressure can exhaust memory"]
pub enum Backpressure {
    /// The producer may continue to publish.
    None,
    /// The message was accepted, but the producer should pause until [`ProducerListener::resumed`] is called.
    ///
    /// That call may happen before this value is returned.
    Wait,
}

/// Receives the publish results and state changes of a producer.
///
/// Callbacks run on the ledger's worker or on the thread that triggers them, possibly before the triggering
/// call returns. They must not block. A panic in a callback is caught.
pub trait ProducerListener: Send + Sync + 'static {
    /// Called once for each publish, with its sequence ID, its result and the time of completion.
    ///
    /// Results arrive in publish order, except that rejections and duplicates are reported immediately, ahead
    /// of messages that are still in flight.
    fn published(&self, sequence: u64, result: Result<Published, PublishError>, at: Instant);

    /// Called with consecutive messages of this producer that were stored together.
    ///
    /// The default implementation calls [`published`](Self::published) for each. Override it to handle them
    /// in bulk, for example to use only the last one.
    ///
    /// Messages left in `stored` count as reported. If this method panics, the messages that it has not
    /// consumed are reported again.
    fn all_published(&self, stored: &mut Stored<'_, '_>, at: Instant) {
        for (sequence, position) in stored {
            self.published(sequence, Ok(Published::At(position)), at);
        }
    }

    /// Called when the producer may publish again after [`Backpressure::Wait`].
    fn resumed(&self) {}

    /// Called when the broker closes the producer. Messages in flight still have their results reported.
    fn closed(&self, reason: CloseReason) {
        let _ = reason;
    }

    /// Returns `true` if the producer's client is still connected. The default always returns `true`.
    ///
    /// If this returns `false`, a new producer with the same name or a conflicting access mode replaces this
    /// one. A request that is still waiting to connect may be dropped.
    fn is_alive(&self) -> bool {
        true
    }

    /// Returns `true` if the client is known to have given up. The default always returns `false`.
    ///
    /// [`Topic::publish_stalls`](crate::Topic::publish_stalls) leaves out such a request. It is called often, so
    /// unlike [`is_alive`](Self::is_alive), this should not probe the client.
    fn is_abandoned(&self) -> bool {
        false
    }
}

impl<R: ProducerListener + ?Sized> ProducerListener for Arc<R> {
    fn published(&self, sequence: u64, result: Result<Published, PublishError>, at: Instant) {
        (**self).published(sequence, result, at);
    }

    fn all_published(&self, stored: &mut Stored<'_, '_>, at: Instant) {
        (**self).all_published(stored, at);
    }

    fn resumed(&self) {
        (**self).resumed();
    }

    fn closed(&self, reason: CloseReason) {
        (**self).closed(reason);
    }

    fn is_alive(&self) -> bool {
        (**self).is_alive()
    }

    fn is_abandoned(&self) -> bool {
        (**self).is_abandoned()
    }
}

/// A placeholder that lets a producer's destructor move the real listener out.
pub(super) struct NoopListener;

impl ProducerListener for NoopListener {
    fn published(&self, _: u64, _: Result<Published, PublishError>, _: Instant) {}
}
