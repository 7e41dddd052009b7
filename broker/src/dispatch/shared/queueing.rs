//! Entries that wait, and where.

use std::time::Duration;

use folio_ledger::Position;
use folio_sync::Arc;
use folio_sync::unwind::contained;

use super::routing::{ConsumerIndex, DispatchQueue, QueuedEntry};
use super::{SharedDispatcher, due_by, now};
use crate::dispatch::DELAY_DUE;
use crate::dispatch::reader::Reader;
use crate::util::retry::{cancel, schedule};

impl SharedDispatcher {
    /// Has an entry wait.
    pub(super) fn keep(&mut self, waiting: QueuedEntry) {
        self.note(&waiting);
        self.route(waiting);
    }

    pub(super) fn note(&mut self, waiting: &QueuedEntry) {
        self.waiting += 1;
        match &waiting.payload {
            Some(payload) => self.held_bytes += payload.len(),
            None => self.unread += 1,
        }
    }

    pub(super) fn forget(&mut self, waiting: &QueuedEntry) {
        self.waiting -= 1;
        match &waiting.payload {
            Some(payload) => self.held_bytes -= payload.len(),
            None => self.unread -= 1,
        }
    }

    /// Whom an entry of this hash waits for, if for one alone.
    #[inline]
    pub(super) fn destination(&self, hash: u16) -> Option<ConsumerIndex> {
        match (&self.owners, &self.holders) {
            (Some(owners), _) => owners.owner(hash),
            (None, Some(holders)) if hash != 0 => holders.holder(hash),
            _ => None,
        }
    }

    /// Puts an entry that waits into the lane where it belongs now.
    pub(super) fn route(&mut self, waiting: QueuedEntry) {
        let hash = waiting.info.hash;
        let seat = self.destination(hash);
        // It is not read again before it can be given.
        if let (Some(_), Some(holders)) = (&self.owners, &self.holders)
            && holders.holder(hash).is_some_and(|holder| seat != Some(holder))
        {
            return self.barred.entry(hash).or_default().push(waiting);
        }
        if let Some(seat) = seat
            && let Some(place) = self.place(seat)
        {
            place.lane.push(waiting);
            self.wake(seat);
        } else {
            self.common.push(waiting);
        }
    }

    /// A consumer has one message less of a hash.
    pub(super) fn release(&mut self, seat: ConsumerIndex, hash: u16) {
        let Some(holders) = self.holders.as_mut().filter(|_| hash != 0) else { return };
        if !holders.release(hash) {
            return;
        }
        if self.draining.remove(&hash) && self.draining.is_empty() {
            self.holders = None;
        }
        if !self.barred.is_empty() {
            self.unbar(hash);
        }
        // Parts of a message waited for who had the others.
        if self.owners.is_none()
            && let Some(place) = self.place(seat)
            && !place.lane.is_empty()
        {
            let parts = place.lane.extract(|waiting| waiting.info.hash == hash);
            for part in parts {
                self.common.push(part);
            }
        }
    }

    pub(super) fn unbar(&mut self, hash: u16) {
        if let Some(mut lane) = self.barred.remove(&hash) {
            lane.take().into_iter().for_each(|waiting| self.route(waiting));
        }
    }

    /// Gives back what was barred and is its holder's own again, since keys have moved.
    pub(super) fn free_barred(&mut self) {
        let (Some(owners), Some(holders)) = (&self.owners, &self.holders) else { return };
        let is_free =
            |hash: &u16| holders.holder(*hash).is_none_or(|holder| owners.owner(*hash) == Some(holder));
        let free: Vec<_> = self.barred.keys().copied().filter(is_free).collect();
        for hash in free {
            self.unbar(hash);
        }
    }

    /// Has an entry wait whose hash another consumer holds.
    pub(super) fn bar(&mut self, waiting: QueuedEntry) {
        if self.owners.is_none() {
            return self.keep(waiting);
        }
        self.note(&waiting);
        self.barred.entry(waiting.info.hash).or_default().push(waiting);
    }

    /// Where an entry of this hash may wait.
    pub(super) fn lanes(&mut self, hash: u16) -> impl Iterator<Item = &mut DispatchQueue> {
        let own = self.destination(hash).and_then(|seat| self.places[usize::from(seat)].as_mut());
        let lanes = [self.barred.get_mut(&hash), own.map(|place| &mut place.lane), Some(&mut self.common)];
        lanes.into_iter().flatten()
    }

    /// An entry whose payload is to be read.
    pub(super) fn find(&mut self, position: Position, hash: u16) -> Option<&mut QueuedEntry> {
        self.lanes(hash).find_map(|lane| lane.find(position)).filter(|waiting| waiting.payload.is_none())
    }

    /// Takes an entry out that waits.
    pub(super) fn take_out(&mut self, position: Position, hash: u16) {
        let waiting = self.lanes(hash).find_map(|lane| lane.remove(position));
        if let Some(waiting) = waiting {
            self.forget(&waiting);
            contained(|| drop(waiting));
            self.wake_owner(hash);
        }
    }

    /// What waits for one alone may be given to it now.
    pub(super) fn wake_owner(&mut self, hash: u16) {
        if let Some(seat) = self.destination(hash) {
            self.wake(seat);
        }
    }

    /// Has those wait for a consumer that are due.
    pub(super) fn release_delayed(&mut self, reads: &Reader) {
        if self.delayed.len() > 0 {
            let by = due_by(reads);
            while let Some((position, facts)) = self.delayed.take_due(by) {
                self.keep(QueuedEntry { position, info: facts, payload: None, was_delivered: false });
            }
        }
        let first = self.delayed.next_due_ms();
        if self.timer.map(|(_, at)| at) == first {
            return;
        }
        if let Some((timer, _)) = self.timer.take() {
            cancel(&*reads.state.timers, timer);
        }
        if let Some(at) = first {
            let delay = Duration::from_millis(at).saturating_sub(now(reads)).max(Duration::from_millis(1));
            let notifier = Arc::clone(&reads.state.notifier);
            let timer = schedule(&*reads.state.timers, delay, move || notifier.notify(DELAY_DUE));
            self.timer = timer.map(|timer| (timer, at));
        }
    }

    /// Lets go of what is done with since it was too old, or skipped.
    pub(super) fn forget_before(&mut self, position: Position) {
        self.delayed.remove_before(position);
        let places = self.places.iter_mut().flatten().map(|place| &mut place.lane);
        let lanes = places.chain(self.barred.values_mut()).chain([&mut self.common]);
        let gone: Vec<_> =
            lanes.flat_map(|lane| lane.extract(|waiting| waiting.position < position)).collect();
        self.barred.retain(|_, lane| !lane.is_empty());
        for waiting in &gone {
            self.forget(waiting);
            self.wake_owner(waiting.info.hash);
        }
        contained(|| drop(gone));
    }
}
