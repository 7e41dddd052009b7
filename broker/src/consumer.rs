//! The callback interface through which consumers receive messages.

use std::fmt;

use folio_ledger::{Entry, ReadError};
use folio_sync::{Arc, arc_dyn};

use crate::error::CloseReason;

/// A ledger entry as delivered to a consumer, containing one message or a batch of messages.
///
/// In a `Key_Shared` subscription, it can also be a [part](crate::stored_position) of a batch with several keys.
///
/// The payload is shared, not copied. A message that was read from storage counts against the limit on bytes in
/// flight until it is dropped or [detached](Message::detach).
pub type Message = Entry;

/// The entries that are passed to one call of [`Consumer::deliver`].
#[derive(Debug)]
#[non_exhaustive]
pub struct Batch<'a> {
    /// The entries, in delivery order.
    ///
    /// Drain the vector to take them. The dispatcher drops any that remain and reuses the allocation.
    pub messages: &'a mut Vec<Message>,
    /// The number of permits used: one for each unacknowledged message, including those in batched entries.
    pub permits: u32,
    /// The consumer's [epoch](crate::ConsumerHandle::redeliver) when the entries were read.
    ///
    /// If it is lower than the consumer's current epoch, the entries will be redelivered.
    pub epoch: u64,
    /// The redelivery count of each entry, or empty if all are 0.
    ///
    /// Always empty in Exclusive and Failover subscriptions.
    pub redeliveries: &'a [u32],
    /// The batch indexes to deliver of each entry, or empty. The consumer must skip the other indexes.
    ///
    /// Each has the layout of an [ack set](crate::ConsumerHandle::ack_set), or is empty for the whole entry. Entries
    /// from a [compacted](crate::Subscription::compacted_consumer) snapshot always have them. Entries from the log have
    /// them only for a consumer with [`BatchAcks`].
    pub ack_sets: &'a [Vec<u64>],
    /// Whether the subscription must be [flushed](crate::Subscription::flush) before the client receives the entries.
    ///
    /// This is set only for a consumer with [`BatchAcks`], when a held message is omitted or a snapshot's batches are
    /// first renumbered. After a crash, the broker could not otherwise tell which messages the client acknowledges.
    pub needs_flush: bool,
}

/// How a remote client acknowledges a batch from which its [ack set](Batch::ack_sets) omits messages.
///
/// A server [sets](crate::ConsumerHandle::set_batch_acks) this, and then passes acknowledgements on as they arrive.
/// With each of these, an individual acknowledgement covers no held message that was omitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum BatchAcks {
    /// The client may acknowledge the omitted messages along with its own, as Pulsar's Java client does.
    IncludeOmitted,
    /// Like [`IncludeOmitted`](Self::IncludeOmitted), for a client that sends ack sets and skips the messages that are
    /// marked as compacted out.
    ///
    /// A held message is replaced with such a placeholder instead of being omitted. It uses a permit, and stays
    /// unacknowledged in the client's ack sets, so that those are never ambiguous.
    SkipPlaceholders,
    /// The client counts omitted messages as unacknowledged, as Pulsar's clients for C++ and for Go before 0.22 do.
    ///
    /// It may never acknowledge such a batch. A durable compacted consumer therefore receives batches without the
    /// messages that compaction has removed, which changes the batch indexes of the others.
    AwaitOmitted,
    /// Like [`IncludeOmitted`](Self::IncludeOmitted), for a client that ignores ack sets, as the `pulsar` crate does.
    ///
    /// The omitted messages of a snapshot's batch are replaced with empty placeholders. The application could
    /// otherwise receive the old value of a deleted key, without its tombstone. The copy can be larger than the
    /// stored entry, and can use LZ4 instead of the entry's codec.
    IgnoreAckSets,
}

/// The decision of a [filter](crate::Subscription::with_filter) for one entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Filtered {
    /// Delivers the entry.
    Accept,
    /// Acknowledges the entry without delivering it.
    Drop,
    /// Filters the entry again after 1 second, plus up to one
    /// [`delay_tick`](crate::SubscriptionOptions::delay_tick) if delays are not strict.
    Later,
}

/// A function that decides whether an entry is delivered.
#[derive(Clone)]
pub(crate) struct Filter(Arc<FilterFn>);

type FilterFn = dyn Fn(&Message) -> Filtered + Send + Sync;

impl Filter {
    pub(crate) fn new(filter: impl Fn(&Message) -> Filtered + Send + Sync + 'static) -> Self {
        Self(arc_dyn!(filter => FilterFn))
    }

    /// Returns `true` if both are the same closure, or both are absent.
    pub(crate) fn is_same(first: Option<&Self>, second: Option<&Self>) -> bool {
        match (first, second) {
            (Some(first), Some(second)) => Arc::ptr_eq(&first.0, &second.0),
            (first, second) => first.is_none() && second.is_none(),
        }
    }

    pub(crate) fn apply(&self, entry: &Message) -> Filtered {
        (self.0)(entry)
    }
}

impl fmt::Debug for Filter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Filter").finish_non_exhaustive()
    }
}

/// Indicates whether a consumer can accept another delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use = "delivery must pause if the status is `Later`"]
pub enum WriteStatus {
    /// The write is complete, and delivery may continue.
    On,
    /// The write is pending, and delivery pauses until the consumer calls
    /// [`written`](crate::ConsumerHandle::written).
    ///
    /// That call may happen before this value is returned.
    Later,
}

/// Receives the messages of a subscription.
///
/// The dispatcher makes one call at a time to each consumer, on the subscription's executor or on the thread
/// that triggered the dispatch. [`closed`](Self::closed) runs on the thread that closes the consumer, and
/// [`is_alive`](Self::is_alive) on the thread that adds another one. These two may run concurrently with
/// other calls.
///
/// Callbacks must not block, so move slow work to another thread. A panic in a callback is caught, and the
/// messages still count as delivered.
pub trait Consumer: Send + Sync + 'static {
    /// Receives entries, and returns whether the consumer can accept another delivery.
    ///
    /// The number of messages exceeds the granted permits only with batches, which are not split to fit them.
    fn deliver(&self, batch: Batch<'_>) -> WriteStatus;

    /// Called when the consumer's status is first known, and whenever it becomes active or inactive.
    ///
    /// Only active consumers receive messages. All Shared and `Key_Shared` consumers are active.
    fn active(&self, is_active: bool) {
        let _ = is_active;
    }

    /// Called when the topic is terminated and all of its messages have been delivered.
    ///
    /// In a Shared or `Key_Shared` subscription, they must also have been acknowledged. This is called again
    /// after a [redelivery](crate::ConsumerHandle::redeliver) with a higher epoch.
    fn ended(&self) {}

    /// Called once when the topic is terminated and the subscription has acknowledged all of its messages.
    ///
    /// Unlike [`ended`](Self::ended), this also reaches the standby consumers of a Failover subscription.
    fn finished(&self) {}

    /// Called when the broker closes the consumer. Its unacknowledged messages go to other consumers.
    ///
    /// The consumer may subscribe again if the reason [is retryable](CloseReason::is_retryable).
    fn closed(&self, reason: CloseReason) {
        let _ = reason;
    }

    /// Called when a read fails.
    ///
    /// The read is retried after a backoff, or earlier on an event such as new permits. [`ReadError::Closed`]
    /// and [`ReadError::Fenced`] are not retried, and are followed by [`closed`](Self::closed). If the
    /// subscription's executor is closed, the error is [`ReadError::Rejected`], and delivery has stopped.
    fn read_failed(&self, error: &ReadError) {
        let _ = error;
    }

    /// Returns `true` if the consumer's client is still connected. The default always returns `true`.
    ///
    /// If this returns `false`, the consumer may be closed to admit a new one.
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

    fn finished(&self) {
        (**self).finished();
    }

    fn closed(&self, reason: CloseReason) {
        (**self).closed(reason);
    }

    fn read_failed(&self, error: &ReadError) {
        (**self).read_failed(error);
    }

    fn is_alive(&self) -> bool {
        (**self).is_alive()
    }
}
