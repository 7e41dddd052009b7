//! Attaches and detaches consumers, and reassigns their hashes and entries.

use std::collections::{BTreeSet, HashMap};

use folio_sync::Arc;
use folio_sync::unwind::contained;

use super::SharedDispatcher;
use super::routing::{ConsumerIndex, QueuedEntry};
use crate::consumer::Filter;
use crate::dispatch::ConsumerState;
use crate::dispatch::membership::MembershipUpdate;
use crate::dispatch::reader::Reader;
use crate::dispatch::stalls::WaitingKeys;
use crate::options::SubscriptionType;

impl SharedDispatcher {
    /// Detaches the consumers that have closed and attaches those that have joined.
    pub(in crate::dispatch) fn update_membership(&mut self, reader: &mut Reader, update: &MembershipUpdate) {
        let MembershipUpdate { options, generation, joined, .. } = update;
        if self.generation != Some(*generation) {
            // The subscription had no consumers at some point, so everything unacknowledged is redelivered. The
            // redeliveries that they requested by position before closing still count.
            self.process_events(reader);
            self.clear(reader, options.kind);
            contained(|| reader.filter = joined.first().and_then(|first| first.filter.clone()));
            if joined.is_empty() {
                return;
            }
            self.generation = Some(*generation);
            reader.set_options(*options);
            reader.rewind();
        }
        let closed = self.consumers.iter().filter(|(_, flow)| flow.consumer.is_closed());
        let closed: Vec<_> = closed.map(|(index, _)| index).collect();
        // Applies what they acknowledged before closing. A late ack is found in the cursor at redelivery.
        self.process_events(reader);
        if self.router.draining() == 0 {
            self.draining_since = Some(reader.state.clock.now());
        }
        reader.state.clear_stall_notes(|notes| notes.keys = WaitingKeys::default());
        if matches!(reader.options.kind, SubscriptionType::KeyShared(policy) if policy.is_ordered) {
            self.router.begin_rebalance(&self.pending);
        }
        self.replace_consumers(reader, &closed, joined);
        self.replace_orphaned_filter(reader);
        self.queue.unblock_reassigned(&self.router, &mut self.consumers);
        self.router.finish_rebalance(&self.pending);
        for consumer in joined {
            consumer.notify_active(true);
        }
    }

    /// Adopts the filter of another consumer if the one that requested the current filter has left.
    fn replace_orphaned_filter(&self, reader: &mut Reader) {
        let requested = || self.consumers.iter().map(|(_, flow)| flow.consumer.filter.as_ref());
        if !requested().any(|filter| Filter::is_same(filter, reader.filter.as_ref())) {
            contained(|| reader.filter = requested().next().flatten().cloned());
        }
    }

    /// Applies all departures and arrivals together. `closed` must be sorted.
    ///
    /// Nothing is delivered during an update, and a slow update lets more changes accumulate for the
    /// next one. To keep churn from starving delivery, queued entries are rerouted once per update
    /// rather than once per consumer, and a reconnect leaves the hash ring unchanged.
    fn replace_consumers(
        &mut self,
        reader: &Reader,
        closed: &[ConsumerIndex],
        joined: &[Arc<ConsumerState>],
    ) {
        if closed.is_empty() && joined.is_empty() {
            return;
        }
        let is_automatic =
            matches!(reader.options.kind, SubscriptionType::KeyShared(policy) if !policy.is_sticky);
        let uses_ring = is_automatic && !reader.state.settings.selection.splits_ranges;
        let departed = self.consumers.remove_all(closed);
        self.blanket_counts.forget_consumers(closed);
        // Pending acks refer to consumer indexes, so they are taken before any index is reused.
        // Held entries are pending too, although they do not count as unacknowledged.
        let may_be_held = reader.state.has_had_holds();
        let holders = departed.iter().filter(|(_, consumer)| may_be_held || consumer.unacked.get() > 0);
        let mut displaced = self.take_pending_acks(&holders.map(|(index, _)| *index).collect::<Vec<_>>());

        let mut by_name = HashMap::<_, Vec<_>>::new();
        for consumer in joined.iter().filter(|_| uses_ring) {
            by_name.entry(&*consumer.options.name).or_default().push(consumer);
        }
        for (index, consumer) in departed {
            if let Some(reconnected) = by_name.get_mut(&*consumer.options.name).and_then(Vec::pop) {
                // It inherits the hashes and the queued entries with the index.
                self.consumers.insert(index, reconnected);
            } else {
                if let Some(selector) = &mut self.router.selector {
                    selector.remove(index);
                }
                self.consumers.free_index(index);
                displaced.extend(self.queue.take(Some(index)));
            }
        }

        let mut previous_owners = BTreeSet::new();
        for consumer in joined.iter().filter(|consumer| consumer.index().is_none()) {
            let Some(index) = self.consumers.allocate_index() else { break };
            self.consumers.insert(index, consumer);
            let Some(selector) = &mut self.router.selector else { continue };
            if uses_ring {
                previous_owners.extend(selector.add_to_ring(index, &consumer.options.name));
            } else if is_automatic {
                previous_owners.extend(selector.add_split(index));
            } else {
                selector.add_sticky(index, &consumer.options.hashes);
            }
        }
        self.reroute(displaced, &previous_owners);
    }

    /// Queues `displaced`, and moves the queued entries whose hash has a new owner.
    fn reroute(&mut self, mut displaced: Vec<QueuedEntry>, previous_owners: &BTreeSet<ConsumerIndex>) {
        for &index in previous_owners {
            displaced.extend(self.queue.extract(index, |hash| self.router.destination(hash) != Some(index)));
            // An entry that was removed may have blocked the head of its queue.
            self.consumers.wake(index);
        }
        if self.router.is_key_shared() {
            displaced.extend(self.queue.take(None));
        }
        for entry in displaced {
            self.enqueue(entry);
        }
    }

    /// Removes and returns the unacknowledged entries of detached consumers.
    fn take_pending_acks(&mut self, consumers: &[ConsumerIndex]) -> Vec<QueuedEntry> {
        let mut entries = Vec::new();
        for position in self.pending.positions_of(consumers) {
            if let Some((consumer, info)) = self.pending.remove(position) {
                self.release_hash(consumer, info.hash);
                self.returned.stop_waiting(position);
                entries.push(QueuedEntry {
                    position,
                    info,
                    payload: None,
                    was_delivered: true,
                    was_read: false,
                });
            }
        }
        entries
    }
}
