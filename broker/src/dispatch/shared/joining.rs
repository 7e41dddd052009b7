//! Who joins and leaves.

use std::collections::{BTreeSet, HashMap};

use folio_sync::Arc;
use folio_sync::unwind::contained;

use super::routing::{Holders, Lane, Seat, Waiting};
use super::{Many, Place};
use crate::dispatch::members::{Meeting, Member};
use crate::dispatch::outlet::Outlet;
use crate::dispatch::reads::Reads;
use crate::options::Kind;
use crate::util::retry::cancel;

impl Many {
    /// Looks who has left and who has joined.
    pub(in crate::dispatch) fn meet(
        &mut self,
        reads: &mut Reads,
        Meeting { options, generation, joined }: &Meeting,
    ) {
        if self.generation != Some(*generation) {
            // At some time there was nobody: all that is not acknowledged comes to who is there now.
            self.clear(reads, options.kind);
            if joined.is_empty() {
                return;
            }
            self.generation = Some(*generation);
            reads.set_options(*options);
            reads.go_back();
        }
        let is_gone =
            |place: &Option<Place>| place.as_ref().is_some_and(|place| place.outlet.member.is_gone());
        let gone = (0..).zip(&self.places).filter(|(_, place)| is_gone(place));
        let gone: Vec<Seat> = gone.map(|(seat, _)| seat).collect();
        // What they acknowledged before they left is noted by now, or found to be done with.
        self.open_mail(reads);
        if matches!(reads.options.kind, Kind::KeyShared(by) if by.is_ordered) {
            self.count_holders();
        }
        self.update_members(reads, &gone, joined);
        self.free_barred();
        self.find_draining();
        for member in joined {
            member.tell_active(true);
        }
    }

    /// Keys are going to move: it matters from now on who has messages of which.
    fn count_holders(&mut self) {
        // What is released meanwhile ends nothing.
        self.draining.clear();
        if self.holders.is_none() {
            for (seat, hash) in self.pending.hashes() {
                let is_its_own = self.holders.get_or_insert_with(Holders::new).hold(hash, seat);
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
    pub(in crate::dispatch) fn clear(&mut self, reads: &mut Reads, kind: Kind) {
        if let Some((timer, _)) = self.timer.take() {
            cancel(&*reads.shared.timers, timer);
        }
        reads.disown();
        reads.forget_retry();
        let before = std::mem::replace(self, Self::new(&reads.shared, kind));
        self.known = before.known;
        contained(|| drop(before));
        self.count(reads);
    }

    /// Applies all departures and arrivals together. `gone` must be sorted.
    ///
    /// Nothing is delivered during an update, and a slow update lets more changes accumulate for the
    /// next one. To keep churn from starving delivery, queued entries are rerouted once per update
    /// rather than once per consumer, and a reconnect leaves the hash ring unchanged.
    fn update_members(&mut self, reads: &Reads, gone: &[Seat], joined: &[Arc<Member>]) {
        if gone.is_empty() && joined.is_empty() {
            return;
        }
        let uses_ring = matches!(reads.options.kind, Kind::KeyShared(by) if !by.is_sticky);
        let departed: Vec<_> =
            gone.iter().filter_map(|&seat| Some((seat, self.remove_consumer(seat)?))).collect();
        if !departed.is_empty() {
            self.rota.keep(|seat| self.places[usize::from(seat)].is_some());
        }
        // Pending acks refer to seats, so they are taken before any seat is reused.
        let mut displaced = self.take_pending_acks(gone);

        let mut by_name = HashMap::<_, Vec<_>>::new();
        for member in joined.iter().filter(|_| uses_ring) {
            by_name.entry(&*member.options.name).or_default().push(member);
        }
        for (seat, mut place) in departed {
            if let Some(member) = by_name.get_mut(&*place.outlet.member.options.name).and_then(Vec::pop) {
                self.add_consumer(seat, member, place.lane);
            } else {
                if let Some(owners) = &mut self.owners {
                    owners.leave(seat);
                }
                self.free.push(seat);
                displaced.extend(place.lane.take());
            }
        }

        let mut previous_owners = BTreeSet::new();
        for member in joined.iter().filter(|member| member.seat().is_none()) {
            let next = Seat::try_from(self.places.len()).ok().filter(|seat| *seat < Seat::MAX);
            let Some(seat) = self.free.pop().or(next) else { break };
            self.add_consumer(seat, member, Lane::default());
            match &mut self.owners {
                Some(owners) if uses_ring => previous_owners.extend(owners.join(seat, &member.options.name)),
                Some(owners) => owners.choose(seat, &member.options.hashes),
                None => {}
            }
        }
        self.reroute(displaced, &previous_owners);
    }

    /// Routes `displaced`, and the queued entries whose hash has a new owner.
    fn reroute(&mut self, mut displaced: Vec<Waiting>, previous_owners: &BTreeSet<Seat>) {
        if let Some(owners) = &self.owners {
            for &seat in previous_owners {
                let Some(Some(place)) = self.places.get_mut(usize::from(seat)) else { continue };
                displaced
                    .extend(place.lane.extract(|waiting| owners.owner(waiting.facts.hash) != Some(seat)));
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
    fn take_pending_acks(&mut self, seats: &[Seat]) -> Vec<Waiting> {
        let mut entries = Vec::new();
        for position in self.pending.of(seats) {
            if let Some((seat, facts)) = self.pending.settle(position) {
                self.unacked -= u64::from(facts.messages);
                self.release(seat, facts.hash);
                let waiting = Waiting { position, facts, payload: None, was_given: true };
                self.note(&waiting);
                entries.push(waiting);
            }
        }
        entries
    }

    /// Adds a consumer at a vacant seat, with `lane` as its queue. Does not assign hashes.
    fn add_consumer(&mut self, seat: Seat, member: &Arc<Member>, lane: Lane) {
        member.sit(Some(seat));
        let mut outlet = Outlet::new(Arc::clone(member));
        self.permits += outlet.take_permits();
        let place = Place {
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
    fn remove_consumer(&mut self, seat: Seat) -> Option<Place> {
        let place = self.places.get_mut(usize::from(seat)).and_then(Option::take)?;
        place.outlet.member.sit(None);
        self.consumers -= 1;
        self.permits -= place.outlet.permits;
        self.full -= usize::from(place.is_full);
        Some(place)
    }
}
