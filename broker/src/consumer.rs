//! What receives messages.

use folio_ledger::{Entry, ReadError};
use folio_sync::Arc;

use crate::error::CloseReason;

/// A message as a consumer gets it, or several that are stored as one: an entry of the topic's ledger, its payload shared.
pub type Message = Entry;

/// Messages for a consumer.
#[derive(Debug)]
#[non_exhaustive]
pub struct Batch<'a> {
    /// In order, to be taken out; what is left is dropped. The room of the vector is used again.
    pub messages: &'a mut Vec<Message>,
    /// How many permits they have used: one for each message that is not acknowledged yet, also of those that are stored as one.
    pub permits: u32,
    /// The consumer's [epoch](crate::ConsumerHandle::redeliver) when they were read: those of an older one than he has come again.
    pub epoch: u64,
    /// How often each of them was to come again, where consumers share messages; empty if none was.
    pub redeliveries: &'a [u32],
}

/// What becomes of a message before a consumer gets it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Filtered {
    /// It is delivered.
    Accept,
    /// It is acknowledged, and nobody gets it.
    Drop,
    /// It is looked at again after a second, or up to a [tick](crate::SubscriptionOptions::delay_tick) later.
    Later,
}

/// Looks at a message before a consumer gets it. It is delivered if this panics.
pub type Filter = fn(&Message) -> Filtered;

/// Whether a consumer is ready for more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use = "who is not ready gets nothing more"]
pub enum WriteStatus {
    /// It is.
    On,
    /// Not before it says that these messages are [written](crate::ConsumerHandle::written), which it may have done already.
    Later,
}

/// Receives the messages of a subscription.
///
/// Called by the dispatcher, one call at a time for each consumer, on the subscription's executor or the thread whose call made it dispatch. It must
/// not block; what takes time goes to another thread. A panic ends there: the messages count as delivered. Only [`closed`](Self::closed) comes from whoever closes the consumer, perhaps beside
/// another call.
pub trait Consumer: Send + Sync + 'static {
    /// Takes messages.
    ///
    /// Never more than it has given permits for, but that several which are stored as one come together.
    fn deliver(&self, batch: Batch<'_>) -> WriteStatus;

    /// Whether this consumer gets messages now, of those that there are; told when that changes, and once it is known.
    fn active(&self, is_active: bool) {
        let _ = is_active;
    }

    /// The topic has an end, and all of its messages have been delivered.
    fn ended(&self) {}

    /// It gets nothing any more, and what it has not acknowledged comes again to others. Unless the topic is gone for good, or another one has taken its place, it may come again.
    fn closed(&self, why: CloseReason) {
        let _ = why;
    }

    /// Messages could not be read. They are read again later, or when there is a reason to dispatch before, such as permits.
    ///
    /// After [`Closed`](ReadError::Closed) and [`Fenced`](ReadError::Fenced) nothing can be read any more: it is [closed](Self::closed) next.
    fn read_failed(&self, error: &ReadError) {
        let _ = error;
    }

    /// Whether whoever consumes is still there; if not, another one may have its place.
    fn is_alive(&self) -> bool {
        true
    }
}

impl<C: Consumer + ?Sized> Consumer for Arc<C> {
    fn deliver(&self, batch: Batch<'_>) -> WriteStatus {
        (**self).deliver(batch)
    }

    fn active(&self, is_active: bool) {
        (**self).active(is_active);
    }

    fn ended(&self) {
        (**self).ended();
    }

    fn closed(&self, why: CloseReason) {
        (**self).closed(why);
    }

    fn read_failed(&self, error: &ReadError) {
        (**self).read_failed(error);
    }

    fn is_alive(&self) -> bool {
        (**self).is_alive()
    }
}
