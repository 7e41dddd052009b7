//! What producers are told.

use folio_ledger::Position;
use folio_sync::Arc;
use folio_sync::time::Instant;

use super::Stored;
use crate::error::{CloseReason, PublishError};

/// What became of a message that is in the topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Published {
    /// It is stored here.
    At(Position),
    /// It was there already, by its number, and was not stored again.
    Duplicate,
}

/// Whether a producer may go on at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use = "whoever goes on though he is to wait fills the memory"]
pub enum Backpressure {
    /// There is room for more.
    None,
    /// The message was taken, and the next one is to wait until the producer is told to [go on](ProducerListener::resumed), which may have been already.
    Wait,
}

/// Hears what becomes of a producer and its messages.
///
/// Called on the ledger's worker, or on the thread whose call decides it, perhaps before that call returns. It must not block; a panic ends there.
pub trait ProducerListener: Send + Sync + 'static {
    /// What became of the message of this number; `at` is when that was known. Once for each that was published, in their order, but that what is refused, or is there
    /// already, is told at once.
    fn published(&self, sequence: u64, told: Result<Published, PublishError>, at: Instant);

    /// Messages that were stored together: told one by one unless this does otherwise, such as to look at the last one only.
    ///
    /// What it does not take of them counts as told. After a panic those that it has not taken are told once more.
    fn all_published(&self, stored: &mut Stored<'_, '_>, at: Instant) {
        for (sequence, position) in stored {
            self.published(sequence, Ok(Published::At(position)), at);
        }
    }

    /// The producer may go on that was to [wait](Backpressure::Wait).
    fn resumed(&self) {}

    /// The producer takes nothing any more, for this reason. What was on its way is told all the same.
    fn closed(&self, why: CloseReason) {
        let _ = why;
    }

    /// Whether whoever publishes is still there; if not, another one may have his name.
    fn is_alive(&self) -> bool {
        true
    }
}

impl<R: ProducerListener + ?Sized> ProducerListener for Arc<R> {
    fn published(&self, sequence: u64, told: Result<Published, PublishError>, at: Instant) {
        (**self).published(sequence, told, at);
    }

    fn all_published(&self, stored: &mut Stored<'_, '_>, at: Instant) {
        (**self).all_published(stored, at);
    }

    fn resumed(&self) {
        (**self).resumed();
    }

    fn closed(&self, why: CloseReason) {
        (**self).closed(why);
    }

    fn is_alive(&self) -> bool {
        (**self).is_alive()
    }
}

/// Hears nothing: in the place of receipts that go.
pub(super) struct NoopListener;

impl ProducerListener for NoopListener {
    fn published(&self, _: u64, _: Result<Published, PublishError>, _: Instant) {}
}
