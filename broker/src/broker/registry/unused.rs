//! Deletes a topic without racing with a client that connects.

use folio_ledger::ask;

use super::TopicSlot;
use crate::broker::Broker;
use crate::error::{Error, TopicError};
use crate::topic::Topic;
use crate::util::StdArc;

/// A topic whose slot is `Closing`. It is put back on drop, which lets the waiting requests proceed.
struct Withdrawn<'a>(&'a Broker, Option<Topic>);

impl Drop for Withdrawn<'_> {
    fn drop(&mut self) {
        let (broker, Some(topic)) = (self.0, self.1.take()) else { return };
        let mut registry = broker.0.registry.lock();
        let is_shut_down = registry.is_shut_down;
        let Some(slot) = registry.by_name.get_mut(topic.name()) else { return };
        let requests = match slot {
            TopicSlot::Closing { open_waiters, close_waiters }
                if close_waiters.is_empty() && !is_shut_down =>
            {
                std::mem::take(open_waiters)
            }
            // An unload or the shutdown has been waiting.
            _ => {
                drop(registry);
                return broker.close_topic(&topic);
            }
        };
        *slot = TopicSlot::Open(topic.clone());
        registry.trackers.record(topic.name());
        drop(registry);
        for request in requests {
            broker.request_topic(topic.name(), request);
        }
    }
}

impl Broker {
    /// Deletes `topic` if nothing uses it and `confirm` returns `true`. Returns whether it was deleted.
    ///
    /// A topic is in use if it has producers, consumers or another handle than this one. Otherwise, requests
    /// for it wait until the call completes, so `confirm` sees its final state, and must not open it.
    ///
    /// # Errors
    /// Fails if the store fails.
    ///
    /// # Cancel safety
    /// If the future is dropped, the topic is deleted only if `confirm` has returned `true`.
    pub async fn delete_topic_if_unused<F: Future<Output = bool>>(
        &self,
        topic: Topic,
        confirm: impl FnOnce(Topic) -> F,
    ) -> Result<bool, Error> {
        if topic.0.has_clients() || !self.withdraw(&topic) {
            return Ok(false);
        }
        let mut withdrawn = Withdrawn(self, Some(topic.clone()));
        // A client may have connected, and dropped its handle, since the first check.
        if topic.0.has_clients() || !confirm(topic.clone()).await {
            return Ok(false);
        }
        withdrawn.1 = None;
        let deleted = ask::<(), TopicError>(|done| {
            if let Some(TopicSlot::Closing { close_waiters, .. }) =
                self.0.registry.lock().by_name.get_mut(topic.name())
            {
                close_waiters.push(done);
            }
            self.delete_closing(&topic);
        });
        deleted.await.map(|()| true).map_err(Error::of_topic(topic.name()))
    }

    /// Makes the slot of `topic` `Closing` if the caller has the only handle to it. Returns whether it did.
    fn withdraw(&self, topic: &Topic) -> bool {
        let mut registry = self.0.registry.lock();
        // The registry has the other reference.
        let is_unused = |slot: &&mut TopicSlot| slot.holds(topic) && StdArc::strong_count(&topic.0) == 2;
        let Some(slot) = registry.by_name.get_mut(topic.name()).filter(is_unused) else { return false };
        *slot = TopicSlot::Closing { open_waiters: Vec::new(), close_waiters: Vec::new() };
        true
    }
}
