//! Deletes a subscription without racing with a consumer that connects.

use folio_ledger::unstable::LedgerCallbacks;
use folio_ledger::{Answer, CursorError, CursorInfo, Done, ask};

use super::SubscriptionSlot;
use crate::backlog;
use crate::dispatch::stored_holders;
use crate::error::{CloseReason, SubscribeError};
use crate::topic::{Topic, TopicState};
use crate::util::StdArc;

impl Topic {
    /// Like [`unsubscribe`](Self::unsubscribe), but also fails while there is a handle to the subscription, or a
    /// transaction holds some of its messages.
    ///
    /// A consumer that is connecting therefore either prevents the deletion, or finds no subscription.
    pub fn unsubscribe_if_unused(&self, name: &str) -> Answer<(), SubscribeError> {
        ask(|done| {
            if backlog::is_reserved(&self.0.ledger, name) {
                return done.complete(Err(SubscribeError::Cursor(CursorError::AlreadyOpen)));
            }
            let is_held = |cursor: &CursorInfo| {
                cursor.name == name && stored_holders(&cursor.properties).next().is_some()
            };
            if self.0.ledger.cursors().iter().any(is_held) {
                return done.complete(Err(SubscribeError::Busy));
            }
            let mut registry = self.0.subscriptions.lock();
            // Each consumer has a handle too.
            let is_used = registry.durable.get(name).is_some_and(|slot| match slot {
                SubscriptionSlot::Open(subscription) => StdArc::strong_count(&subscription.0) > 1,
                SubscriptionSlot::Opening(_) => true,
            });
            if is_used {
                drop(registry);
                return done.complete(Err(SubscribeError::Busy));
            }
            let removed = registry.durable.remove(name);
            drop(registry);
            if let Some(SubscriptionSlot::Open(subscription)) = removed {
                subscription.close(CloseReason::Deleted);
            }
            let done =
                Done::new(move |result: Result<(), _>| done.complete(result.map_err(SubscribeError::Cursor)));
            self.0.ledger.delete_cursor_then(name, done);
        })
    }
}

impl TopicState {
    /// Returns `true` if the topic has producers or readers, including those that are waiting to connect.
    pub(crate) fn has_clients(&self) -> bool {
        let has_producers = self.publisher.registry.lock().is_in_use();
        has_producers || self.has_readers()
    }
}
