//! Requests redelivery of messages after a negative acknowledgement or an ack timeout.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use folio_ledger::Position;
use folio_sync::time::Instant;
use folio_sync::timers::TimerId;

use super::message::Received;
use super::queue::ConsumerInner;
use crate::util::StdArc;
use crate::util::retry::schedule;

/// A message's position and batch index.
type MessageId = (Position, u32);

fn id_of(message: &Received) -> MessageId {
    (message.position, message.part.map_or(0, |(index, _)| index))
}

/// The times at which received messages are redelivered unless they are acknowledged.
#[derive(Default)]
pub(super) struct RedeliverySchedule {
    /// The tracked messages. One that is missing from `by_deadline` has no deadline.
    deadlines: BTreeMap<MessageId, Instant>,
    by_deadline: BTreeSet<(Instant, MessageId)>,
    /// The timers by deadline. The ID is `None` while the timer is being set.
    timers: BTreeMap<Instant, Option<TimerId>>,
    /// Whether the redelivery of due messages is being requested.
    is_requesting: bool,
}

impl RedeliverySchedule {
    /// Sets or replaces the message's deadline. Returns the deadline of a timer that the caller must set.
    pub(super) fn insert(&mut self, message: &Received, deadline: Instant) -> Option<Instant> {
        self.remove(message);
        self.deadlines.insert(id_of(message), deadline);
        self.by_deadline.insert((deadline, id_of(message)));
        self.next_timer()
    }

    /// Tracks a message that is redelivered only on request.
    pub(super) fn insert_without_deadline(&mut self, message: &Received) {
        self.remove(message);
        self.deadlines.insert(id_of(message), Instant::ORIGIN);
    }

    /// Returns `true` if a message will be redelivered unless it is acknowledged.
    pub(super) fn is_pending(&self) -> bool {
        !self.by_deadline.is_empty() || self.is_requesting
    }

    #[inline]
    pub(super) fn remove(&mut self, message: &Received) {
        if !self.deadlines.is_empty() {
            self.remove_id(id_of(message));
        }
    }

    fn remove_id(&mut self, id: MessageId) {
        if let Some(deadline) = self.deadlines.remove(&id) {
            self.by_deadline.remove(&(deadline, id));
        }
    }

    /// Removes `message` and all earlier ones.
    pub(super) fn remove_through(&mut self, message: &Received) {
        while let Some((&id, _)) = self.deadlines.first_key_value().filter(|(id, _)| **id <= id_of(message)) {
            self.remove_id(id);
        }
    }

    pub(super) fn clear(&mut self) {
        self.deadlines.clear();
        self.by_deadline.clear();
    }

    /// Removes and returns the entries that have a message due by `now`.
    fn take_due(&mut self, now: Instant) -> Vec<Position> {
        let mut due = Vec::new();
        while let Some(&(_, (position, _))) =
            self.by_deadline.first().filter(|(deadline, _)| *deadline <= now)
        {
            // The entry's other unacknowledged messages are redelivered with it.
            while let Some((&id, _)) = self.deadlines.range((position, 0)..=(position, u32::MAX)).next() {
                self.remove_id(id);
            }
            due.push(position);
        }
        due
    }

    /// Returns the earliest deadline if no timer is set for that time or earlier, and notes that one is.
    fn next_timer(&mut self) -> Option<Instant> {
        let &(deadline, _) = self.by_deadline.first()?;
        if self.timers.first_key_value().is_some_and(|(timer, _)| *timer <= deadline) {
            return None;
        }
        self.timers.insert(deadline, None);
        Some(deadline)
    }

    /// Forgets the timers, and returns those that the caller must cancel.
    pub(super) fn take_timers(&mut self) -> impl Iterator<Item = TimerId> + use<> {
        std::mem::take(&mut self.timers).into_values().flatten()
    }
}

impl ConsumerInner {
    /// Schedules redelivery of `message` after `delay`, instead of at its ack timeout.
    pub(super) fn negative_acknowledge(this: &StdArc<Self>, message: &Received, delay: Duration) {
        let now = this.broker.clock().now();
        let mut queue = this.queue.lock();
        if queue.link.is_foreign(message) {
            drop(queue);
            let (topic, subscription) = (&this.topic, &this.subscription);
            return tracing::warn!(
                topic,
                subscription,
                "ignored a negative ack for another subscription's message"
            );
        }
        let timer = queue.redeliveries.insert(message, now + delay);
        drop(queue);
        if let Some(deadline) = timer
            && !Self::set_redelivery_timer(this, deadline, deadline.since(now))
        {
            // The timer was rejected, so redeliver immediately rather than never.
            this.queue.lock().redeliveries.remove(message);
            this.redeliver(vec![message.position]);
        }
    }

    /// Sets the timer for `deadline`, which is `delay` from now. Returns `false` if that fails.
    pub(super) fn set_redelivery_timer(this: &StdArc<Self>, deadline: Instant, delay: Duration) -> bool {
        // Use a weak reference, so that the timer does not keep the consumer alive.
        let inner = StdArc::downgrade(this);
        let on_due = move || {
            if let Some(inner) = inner.upgrade() {
                Self::on_redelivery_timer(&inner, deadline);
            }
        };
        let timer = schedule(this.broker.timers(), delay, on_due);
        let timers = &mut this.queue.lock().redeliveries.timers;
        if timer.is_none() {
            // The next message with a deadline tries again.
            timers.remove(&deadline);
        } else if let Some(slot) = timers.get_mut(&deadline) {
            *slot = timer;
        }
        timer.is_some()
    }

    fn on_redelivery_timer(this: &StdArc<Self>, deadline: Instant) {
        let now = this.broker.clock().now().max(deadline);
        let mut queue = this.queue.lock();
        queue.redeliveries.timers.remove(&deadline);
        let (due, next) = (queue.redeliveries.take_due(now), queue.redeliveries.next_timer());
        // Without a deadline to hold it back, the end would be reported before the redelivery is requested.
        queue.redeliveries.is_requesting |= !due.is_empty();
        drop(queue);
        if let Some(next) = next {
            Self::set_redelivery_timer(this, next, next.since(now));
        }
        if !due.is_empty() {
            this.redeliver(due);
            this.update_and_wake(|queue| queue.redeliveries.is_requesting = false);
        }
    }

    /// Requests redelivery of at least all messages that were returned and not acknowledged.
    pub(super) fn redeliver_received(&self) {
        if self.config.dead_letter.is_none() {
            return self.redeliver_all();
        }
        let mut queue = self.queue.lock();
        let mut positions: Vec<_> =
            queue.redeliveries.deadlines.keys().map(|(position, _)| *position).collect();
        queue.redeliveries.clear();
        drop(queue);
        positions.dedup();
        self.redeliver(positions);
    }

    fn redeliver(&self, positions: Vec<Position>) {
        let handle = self.queue.lock().handle.clone();
        match handle {
            Some(handle) if handle.is_shared() => handle.redeliver_only(positions),
            // Exclusive and Failover subscriptions redeliver everything, to preserve order.
            _ => self.redeliver_all(),
        }
    }
}
