//! Opens, closes and deletes topics, and keeps one instance of each.

mod unused;

use std::collections::BTreeMap;

use folio_ledger::{Answer, Done, LedgerError, LedgerOpenError, ask, detach};
use folio_sync::time::Instant;

use super::Broker;
use super::changes::Trackers;
use crate::error::TopicError;
use crate::topic::Topic;
use crate::util::StdArc;

/// A request for a topic that is not open yet.
struct OpenRequest {
    /// Whether to create the topic if it does not exist.
    create: bool,
    done: Done<Topic, TopicError>,
}

/// The state of a topic in the registry, with the callbacks that wait for it to open or close.
enum TopicSlot {
    Opening(Vec<OpenRequest>),
    Open(Topic),
    /// The topic is being closed or deleted. It is reopened afterwards if there are `open_waiters`.
    Closing {
        open_waiters: Vec<OpenRequest>,
        close_waiters: Vec<Done<(), TopicError>>,
    },
}

impl TopicSlot {
    fn holds(&self, topic: &Topic) -> bool {
        matches!(self, Self::Open(open) if StdArc::ptr_eq(&open.0, &topic.0))
    }
}

#[derive(Default)]
pub(super) struct TopicRegistry {
    by_name: BTreeMap<String, TopicSlot>,
    /// Whether shutdown has begun. Only client producers can still get topics, to finish their sends.
    pub(super) is_draining: bool,
    pub(super) is_shut_down: bool,
    /// Whether the maintenance timer is set.
    pub(super) is_maintenance_scheduled: bool,
    /// When maintenance first found each topic idle. A request for the topic removes its entry.
    pub(super) idle_since: BTreeMap<String, Instant>,
    /// Notified whenever a slot stops being `Opening` or `Closing`, unless the topic was not found.
    pub(super) trackers: Trackers,
}

impl TopicRegistry {
    /// Returns the open topics.
    pub(super) fn open(&self) -> Vec<Topic> {
        let open =
            |slot: &TopicSlot| if let TopicSlot::Open(topic) = slot { Some(topic.clone()) } else { None };
        self.by_name.values().filter_map(open).collect()
    }

    /// Returns the names, starting with `prefix`, of the topics that are open or are being opened or closed.
    pub(super) fn names(&self, prefix: &str) -> Vec<String> {
        let names = self.by_name.range(prefix.to_owned()..).map(|(name, _)| name);
        names.take_while(|name| name.starts_with(prefix)).cloned().collect()
    }

    pub(super) fn is_open(&self, name: &str) -> bool {
        matches!(self.by_name.get(name), Some(TopicSlot::Open(topic)) if topic.is_usable())
    }

    /// Returns `true` if the topic is open, or is being opened or closed.
    pub(super) fn contains(&self, name: &str) -> bool {
        self.by_name.contains_key(name)
    }
}

impl Broker {
    /// Returns the topic `name`, opening it if necessary.
    ///
    /// A missing topic is created, unless [`LedgerOptions::create`](folio_ledger::LedgerOptions::create) is
    /// `false`. Opening a topic fences any other broker that has it open, in any process. Fails with
    /// [`TopicError::Shut`] once shutdown has begun, and with [`TopicError::NotOwned`] if the broker's
    /// ownership check refuses the topic.
    pub fn topic(&self, name: &str) -> Answer<Topic, TopicError> {
        ask(|done| self.get_topic(name, self.creates_topics(), done))
    }

    /// Gets a topic like [`topic`](Self::topic), but creates a missing one only if `create` is set.
    pub(crate) fn get_topic(&self, name: &str, create: bool, done: Done<Topic, TopicError>) {
        if self.0.registry.lock().is_draining {
            return done.complete(Err(TopicError::Shut));
        }
        self.request_topic(name, OpenRequest { create, done });
    }

    /// Gets a topic like [`get_topic`](Self::get_topic), but also while shutdown waits for in-flight
    /// messages.
    ///
    /// Client producers use this to reconnect and finish their sends, and deletions to finish.
    pub(crate) fn topic_while_draining(&self, name: &str, create: bool, done: Done<Topic, TopicError>) {
        self.request_topic(name, OpenRequest { create, done });
    }

    /// Returns the topic `name` if it is open, or once it is open if it is being opened. Never opens it.
    pub(super) async fn loaded_topic(&self, name: &str) -> Option<Topic> {
        let loaded = ask(|done| {
            let mut registry = self.0.registry.lock();
            let open = match registry.by_name.get_mut(name) {
                Some(TopicSlot::Opening(waiters)) => {
                    return waiters.push(OpenRequest { create: false, done });
                }
                Some(TopicSlot::Open(topic)) => Ok(topic.clone()),
                Some(TopicSlot::Closing { .. }) | None => Err(TopicError::Shut),
            };
            drop(registry);
            done.complete(open);
        });
        loaded.await.ok()
    }

    /// Returns `true` if a missing topic is created on first use.
    pub(crate) fn creates_topics(&self) -> bool {
        self.0.options.lock().configured.topic.ledger.create
    }

    fn request_topic(&self, name: &str, request: OpenRequest) {
        let mut registry = self.0.registry.lock();
        if registry.is_shut_down {
            drop(registry);
            return request.done.complete(Err(TopicError::Shut));
        }
        registry.idle_since.remove(name);
        match registry.by_name.get_mut(name) {
            None => {
                let create = request.create;
                registry.by_name.insert(name.to_owned(), TopicSlot::Opening(vec![request]));
                drop(registry);
                self.open_topic(name.to_owned(), create);
            }
            Some(TopicSlot::Opening(waiters) | TopicSlot::Closing { open_waiters: waiters, .. }) => {
                waiters.push(request);
            }
            Some(TopicSlot::Open(topic)) if topic.is_usable() => {
                let topic = topic.clone();
                drop(registry);
                request.done.complete(Ok(topic));
            }
            Some(slot) => {
                // The topic was fenced or its ledger was closed, so close it and then reopen it.
                let closing = TopicSlot::Closing { open_waiters: vec![request], close_waiters: Vec::new() };
                let previous = std::mem::replace(slot, closing);
                drop(registry);
                if let TopicSlot::Open(topic) = previous {
                    self.close_topic(&topic);
                }
            }
        }
    }

    /// Opens a topic whose slot is `Opening`. Every path to a topic's ledger leads through here.
    ///
    /// The slot exists before ownership is checked, so a broker that gives up the topic finds and unloads it.
    fn open_topic(&self, name: String, create: bool) {
        let (broker, opened) = (self.clone(), name.clone());
        let done = Done::new(move |result: Result<Topic, _>| broker.on_opened(&opened, create, result));
        let Some(check) = self.ownership_check() else {
            return Topic::open(&self.0.context, &name, (self.topic_defaults(&name), create), done);
        };
        let (broker, may_open) = (self.clone(), check.0(&name));
        detach(async move {
            if may_open.await {
                Topic::open(&broker.0.context, &name, (broker.topic_defaults(&name), create), done);
            } else {
                done.complete(Err(TopicError::NotOwned));
            }
        });
    }

    fn on_opened(&self, name: &str, could_create: bool, result: Result<Topic, TopicError>) {
        let is_missing = matches!(result, Err(TopicError::Open(LedgerOpenError::NotFound)));
        match &result {
            Ok(topic) => tracing::info!(topic = name, epoch = topic.ledger().epoch(), "topic opened"),
            Err(error) if is_missing || *error == TopicError::NotOwned => {}
            Err(error) => tracing::warn!(topic = name, %error, "topic could not be opened"),
        }
        let mut registry = self.0.registry.lock();
        if !is_missing {
            registry.trackers.record(name);
        }
        let waiters = match registry.by_name.remove(name) {
            Some(TopicSlot::Opening(waiters)) => waiters,
            _ => Vec::new(),
        };
        let is_shut_down = registry.is_shut_down;
        if let (Ok(topic), false) = (&result, is_shut_down) {
            registry.by_name.insert(name.to_owned(), TopicSlot::Open(topic.clone()));
        }
        drop(registry);
        if result.as_ref().is_ok_and(|topic| topic.0.needs_maintenance()) {
            self.schedule_maintenance();
        }
        // The last waiter gets this handle, so that none remains here to make the topic look used.
        for (result, request) in std::iter::repeat_n(result, waiters.len()).zip(waiters) {
            if is_missing && request.create && !could_create {
                self.request_topic(name, request);
            } else {
                request.done.complete(if is_shut_down { Err(TopicError::Shut) } else { result });
            }
        }
    }

    /// Closes the topic `name`, if it is open, and completes `done` when its state is persisted.
    pub(crate) fn unload_then(&self, name: &str, done: Done<(), TopicError>) {
        let mut registry = self.0.registry.lock();
        let Some(slot) = registry.by_name.get_mut(name) else {
            drop(registry);
            return done.complete(Ok(()));
        };
        match slot {
            TopicSlot::Opening(waiters) => {
                let (broker, name) = (self.clone(), name.to_owned());
                waiters.push(OpenRequest {
                    create: false,
                    done: Done::new(move |_| broker.unload_then(&name, done)),
                });
            }
            TopicSlot::Closing { close_waiters, .. } => close_waiters.push(done),
            TopicSlot::Open(_) => {
                let closing = TopicSlot::Closing { open_waiters: Vec::new(), close_waiters: vec![done] };
                let previous = std::mem::replace(slot, closing);
                drop(registry);
                if let TopicSlot::Open(topic) = previous {
                    self.close_topic(&topic);
                }
            }
        }
    }

    /// Closes `topic` if it still has the idle mark `since`, and the caller has the only handle to it.
    pub(super) fn unload_idle(&self, topic: &Topic, since: Option<Instant>) {
        let mut registry = self.0.registry.lock();
        // A client may have used the topic since the caller examined it, and another pass may have marked it again.
        let has_same_mark = registry.idle_since.get(topic.name()).is_some_and(|mark| Some(*mark) == since);
        // The registry has the other reference.
        if !has_same_mark || StdArc::strong_count(&topic.0) > 2 {
            return;
        }

        registry.idle_since.remove(topic.name());
        let Some(slot) = registry.by_name.get_mut(topic.name()).filter(|slot| slot.holds(topic)) else {
            return;
        };
        *slot = TopicSlot::Closing { open_waiters: Vec::new(), close_waiters: Vec::new() };
        drop(registry);
        self.close_topic(topic);
    }

    fn close_topic(&self, topic: &Topic) {
        if self.0.housekeeping.as_ref().is_some_and(|housekeeping| housekeeping.delete_on_unload) {
            return self.delete_closing(topic);
        }
        let (broker, name) = (self.clone(), topic.name().to_owned());
        topic.close(Done::new(move |result| broker.on_closed(&name, &result)));
    }

    /// Completes the callbacks that wait for a close or deletion, and reopens the topic if it was requested
    /// meanwhile.
    fn on_closed(&self, name: &str, result: &Result<(), TopicError>) {
        let mut registry = self.0.registry.lock();
        let Some(TopicSlot::Closing { open_waiters: waiters, close_waiters }) = registry.by_name.remove(name)
        else {
            return;
        };
        registry.trackers.record(name);

        let should_reopen = !waiters.is_empty() && !registry.is_shut_down;
        let (create, mut rejected) = (waiters.iter().any(|request| request.create), Vec::new());
        if should_reopen {
            registry.by_name.insert(name.to_owned(), TopicSlot::Opening(waiters));
        } else {
            rejected = waiters;
        }
        drop(registry);
        for done in close_waiters {
            done.complete(result.clone());
        }
        for request in rejected {
            request.done.complete(Err(TopicError::Shut));
        }
        if should_reopen {
            self.open_topic(name.to_owned(), create);
        }
    }

    pub(super) fn delete_with(&self, name: &str, force: bool, done: Done<(), TopicError>) {
        let broker = self.clone();
        let on_opened = Done::new(move |topic: Result<Topic, _>| match topic {
            Ok(topic) => broker.delete_open(&topic, force, done),
            Err(error) => done.complete(Err(error)),
        });
        self.topic_while_draining(name, false, on_opened);
    }

    fn delete_open(&self, topic: &Topic, force: bool, done: Done<(), TopicError>) {
        // A producer or consumer that connects after this check is closed with the topic.
        if !force && topic.0.is_in_use() {
            return done.complete(Err(TopicError::InUse));
        }
        let mut registry = self.0.registry.lock();
        let Some(slot) = registry.by_name.get_mut(topic.name()).filter(|slot| slot.holds(topic)) else {
            // The topic was unloaded or deleted in the meantime.
            drop(registry);
            return self.delete_with(topic.name(), force, done);
        };
        let previous = std::mem::replace(
            slot,
            TopicSlot::Closing { open_waiters: Vec::new(), close_waiters: vec![done] },
        );
        drop(registry);
        drop(previous);
        self.delete_closing(topic);
    }

    /// Deletes a topic whose slot is `Closing`.
    fn delete_closing(&self, topic: &Topic) {
        let (broker, closing_topic) = (self.clone(), topic.clone());
        topic.delete(Done::new(move |result: Result<(), TopicError>| {
            let name = closing_topic.name().to_owned();
            if result.is_ok() {
                return broker.on_closed(&name, &result);
            }
            // The next open finishes the deletion, which requires this instance to be closed.
            closing_topic.close(Done::new(move |_| broker.on_closed(&name, &result)));
        }));
    }

    /// Returns the names of the open topics.
    pub fn open_topics(&self) -> Vec<String> {
        let registry = self.0.registry.lock();
        let open = registry.by_name.iter().filter(|(_, slot)| matches!(slot, TopicSlot::Open(_)));
        open.map(|(name, _)| name.clone()).collect()
    }

    /// Refuses new requests for topics, publishes the queued messages, and then closes the topics and the factory.
    pub(super) fn shut_down(&self, done: Done<(), LedgerError>) {
        self.0.registry.lock().is_draining = true;
        let broker = self.clone();
        self.0.senders.close(move || broker.finish_shutdown(done));
    }

    fn finish_shutdown(&self, done: Done<(), LedgerError>) {
        let mut registry = self.0.registry.lock();
        registry.is_shut_down = true;
        let slots = std::mem::take(&mut registry.by_name);
        let (mut open, mut in_transition) = (Vec::new(), BTreeMap::new());
        for (name, slot) in slots {
            match slot {
                TopicSlot::Open(topic) => open.push(topic),
                slot => drop(in_transition.insert(name, slot)),
            }
        }
        registry.by_name = in_transition;
        drop(registry);
        for topic in open {
            topic.close(Done::new(|_| ()));
        }
        self.0.context.factory.close().on_complete(|closed| done.complete(closed));
    }
}
