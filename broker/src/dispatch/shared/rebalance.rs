//! Who joins and leaves.

use std::collections::{BTreeSet, HashMap};

use folio_sync::Arc;
use folio_sync::unwind::contained;

use super::routing::{ConsumerIndex, DispatchQueue, QueuedEntry, UnackedHashes};
use super::{ConsumerSlot, SharedDispatcher};
use crate::dispatch::ConsumerState;
use crate::dispatch::flow::ConsumerFlow;
use crate::dispatch::membership::MembershipUpdate;
use crate::dispatch::reader::Reader;
use crate::options::Kind;
use crate::util::retry::cancel;

impl SharedDispatcher {
    /// Looks who has left and who has joined.
    pub(in crate::dispatch) fn update_membership(
        &mut self,
        reads: &mut Reader,
        MembershipUpdate { options, generation, joined }: &MembershipUpdate,
    ) {
        if self.generation != Some(*generation) {
            // At some time there was nobody: all that is not acknowledged comes to who is there now.
            self.clear(reads, options.kind);
            if joined.is_empty() {
                return;
            }
            self.generation = Some(*generation);
            reads.set_options(*options);
            reads.rewind();
        }
        let is_gone = |place: &Option<ConsumerSlot>| {
            place.as_ref().is_some_and(|place| place.outlet.consumer.is_closed())
        };
        let gone = (0..).zip(&self.places).filter(|(_, place)| is_gone(place));
        let gone: Vec<ConsumerIndex> = gone.map(|(seat, _)| seat).collect();
        // What they acknowledged before they left is noted by now, or found to be done with.
        self.open_mail(reads);
        if matches!(reads.options.kind, Kind::KeyShared(by) if by.is_ordered) {
            self.count_holders();
        }
        self.update_members(reads, &gone, joined);
        self.free_barred();
        self.find_draining();
        for member in joined {
            member.notify_active(true);
        }
    }

    /// Keys are going to move: it matters from now on who has messages of which.
    fn count_holders(&mut self) {
        // What is released meanwhile ends nothing.
        self.draining.clear();
        if self.holders.is_none() {
            for (seat, hash) in self.pending.hashes() {
                let is_its_own = self.holders.get_or_insert_with(UnackedHashes::new).try_claim(hash, seat);
                debug_assert!(is_its_own, "hash {hash} is with two consumers");
            }
        }
    }

    /// Keys have moved: who has messages of a key that is another one's now is waited for, if there is somebody.
    fn find_draining(&mut self) {
        let (Some(owners), Some(_)) = (&self.owners, &self.holders) else { return };
        let others = self.pending.hashes().filter(|(seat, hash)| owners.owner(*hash) != Some(*seat));
        self.draining.extend(others.map(|(_, hash)| hash));
        if self.draining.is_empty() {
            self.holders = None;
        }
    }

    /// Nobody is there: all that is not acknowledged comes again to whoever joins next.
    pub(in crate::dispatch) fn clear(&mut self, reads: &mut Reader, kind: Kind) {
        if let Some((timer, _)) = self.timer.take() {
            cancel(&*reads.state.timers, timer);
        }
        reads.mark_stale();
        reads.cancel_retry();
        let before = std::mem::replace(self, Self::new(&reads.state, kind));
        self.known = before.known;
        contained(|| drop(before));
        self.count(reads);
    }

    /// Applies all departures and arrivals together. `gone` must be sorted.
    ///
    /// Nothing is delivered during an update, and a slow update lets more changes accumulate for the
    /// next one. To keep churn from starving delivery, queued entries are rerouted once per update
    /// rather than once per consumer, and a reconnect leaves the hash ring unchanged.
    fn update_members(&mut self, reads: &Reader, gone: &[ConsumerIndex], joined: &[Arc<ConsumerState>]) {
        if gone.is_empty() && joined.is_empty() {
            return;
        }
        let uses_ring = matches!(reads.options.kind, Kind::KeyShared(by) if !by.is_sticky);
        let departed: Vec<_> =
            gone.iter().filter_map(|&seat| Some((seat, self.remove_consumer(seat)?))).collect();
        if !departed.is_empty() {
            self.rota.retain(|seat| self.places[usize::from(seat)].is_some());
        }
        // Pending acks refer to seats, so they are taken before any seat is reused.
        let mut displaced = self.take_pending_acks(gone);

        let mut by_name = HashMap::<_, Vec<_>>::new();
        for member in joined.iter().filter(|_| uses_ring) {
            by_name.entry(&*member.options.name).or_default().push(member);
        }
        for (seat, mut place) in departed {
            if let Some(member) = by_name.get_mut(&*place.outlet.consumer.options.name).and_then(Vec::pop) {
                self.add_consumer(seat, member, place.lane);
            } else {
                if let Some(owners) = &mut self.owners {
                    owners.remove(seat);
                }
                self.free.push(seat);
                displaced.extend(place.lane.take());
            }
        }

        let mut previous_owners = BTreeSet::new();
        for member in joined.iter().filter(|member| member.index().is_none()) {
            let next =
                ConsumerIndex::try_from(self.places.len()).ok().filter(|seat| *seat < ConsumerIndex::MAX);
            let Some(seat) = self.free.pop().or(next) else { break };
            self.add_consumer(seat, member, DispatchQueue::default());
            match &mut self.owners {
                Some(owners) if uses_ring => {
                    previous_owners.extend(owners.add_to_ring(seat, &member.options.name))
                }
                Some(owners) => owners.add_sticky(seat, &member.options.hashes),
                None => {}
            }
        }
        self.reroute(displaced, &previous_owners);
    }

    /// Routes `displaced`, and the queued entries whose hash has a new owner.
    fn reroute(&mut self, mut displaced: Vec<QueuedEntry>, previous_owners: &BTreeSet<ConsumerIndex>) {
        if let Some(owners) = &self.owners {
            for &seat in previous_owners {
                let Some(Some(place)) = self.places.get_mut(usize::from(seat)) else { continue };
                displaced.extend(place.lane.extract(|waiting| owners.owner(waiting.info.hash) != Some(seat)));
            }
            displaced.extend(self.common.take());
        }
        // An entry that was removed may have blocked the head of its queue.
        for &seat in previous_owners {
            self.wake(seat);
        }
        for waiting in displaced {
            self.route(waiting);
        }
    }

    /// Returns the unacknowledged entries of removed consumers, counted as waiting but not yet routed.
    fn take_pending_acks(&mut self, seats: &[ConsumerIndex]) -> Vec<QueuedEntry> {
        let mut entries = Vec::new();
        for position in self.pending.positions_of(seats) {
            if let Some((seat, facts)) = self.pending.remove(position) {
                self.unacked -= u64::from(facts.messages);
                self.release(seat, facts.hash);
                let waiting = QueuedEntry { position, info: facts, payload: None, was_delivered: true };
                self.note(&waiting);
                entries.push(waiting);
            }
        }
        entries
    }

    /// Adds a consumer at a vacant seat, with `lane` as its queue. Does not assign hashes.
    fn add_consumer(&mut self, seat: ConsumerIndex, member: &Arc<ConsumerState>, lane: DispatchQueue) {
        member.set_index(Some(seat));
        let mut outlet = ConsumerFlow::new(Arc::clone(member));
        self.permits += outlet.take_permits();
        let place = ConsumerSlot {
            outlet,
            lane,
            out: Vec::new(),
            redeliveries: Vec::new(),
            used: 0,
            unacked: 0,
            is_full: false,
            is_listed: false,
        };
        match self.places.get_mut(usize::from(seat)) {
            Some(free) => *free = Some(place),
            None => self.places.push(Some(place)),
        }
        self.consumers += 1;
        self.wake(seat);
    }

    /// Removes a consumer and returns its state. Its seat stays reserved and keeps its hashes.
    fn remove_consumer(&mut self, seat: ConsumerIndex) -> Option<ConsumerSlot> {
        let place = self.places.get_mut(usize::from(seat)).and_then(Option::take)?;
        place.outlet.consumer.set_index(None);
        self.consumers -= 1;
        self.permits -= place.outlet.permits;
        self.full -= usize::from(place.is_full);
        Some(place)
    }
}
