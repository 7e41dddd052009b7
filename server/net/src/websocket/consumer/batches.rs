//! Redelivers single messages of a batch in a Shared or `Key_Shared` subscription.
//!
//! A broker redelivers whole entries, each with the acknowledgements that it had when it sent that copy. So a request
//! waits until no copy is left to deliver, and a new copy omits what the client has acknowledged or still holds.

use std::collections::{BTreeMap, BTreeSet};

use folio_broker::Position;

use super::Consumer;
use super::acks::Receipt;

/// The number of remembered batches. A forgotten one can only be delivered more often than necessary.
const MAX_REQUESTED: usize = 1_000;

#[derive(Default)]
pub(super) struct Batches {
    /// The batches whose redelivery was requested, by source, with the indexes acknowledged since then.
    requested: BTreeMap<(usize, Position), BTreeSet<u32>>,
    /// The messages that are due for redelivery while a copy of their batch is still being delivered.
    pub(super) deferred: Vec<Receipt>,
}

impl Batches {
    pub(super) fn note_ack(&mut self, receipt: &Receipt) {
        if let Some(acknowledged) = self.requested.get_mut(&receipt.entry()) {
            acknowledged.extend(receipt.id.index());
        }
    }

    /// Forgets a source that has reconnected, because its subscription may have been moved back.
    pub(super) fn forget(&mut self, source: usize) {
        self.requested.retain(|(own, _), _| *own != source);
        self.deferred.retain(|receipt| receipt.source != source);
    }
}

impl Consumer {
    /// Returns those of `due` and of the deferred messages whose redelivery can be requested now.
    pub(super) fn take_requestable(&mut self, mut due: Vec<Receipt>) -> Vec<Receipt> {
        due.append(&mut self.batches.deferred);
        if self.options.is_ordered() || due.iter().all(|receipt| receipt.id.index().is_none()) {
            return due;
        }
        let queued = self.inbox.iter().map(|received| (received.source, received.position()));
        let queued: BTreeSet<_> = queued.chain(self.current.as_ref().map(super::Unpacker::entry)).collect();
        let ready: Vec<_>;
        (self.batches.deferred, ready) = due
            .into_iter()
            .partition(|receipt| receipt.id.index().is_some() && queued.contains(&receipt.entry()));
        for receipt in ready.iter().filter(|receipt| receipt.id.index().is_some()) {
            if self.batches.requested.len() >= MAX_REQUESTED {
                self.batches.requested.pop_first();
            }
            self.batches.requested.entry(receipt.entry()).or_default();
        }
        ready
    }

    /// Cancels the pending redeliveries of `entry`, because a copy of it is about to be delivered.
    pub(super) fn on_copy(&mut self, entry: (usize, Position)) {
        if self.batches.requested.contains_key(&entry) {
            self.nacked.retain(|(_, receipt)| receipt.entry() != entry);
            self.batches.deferred.retain(|receipt| receipt.entry() != entry);
        }
    }

    /// Returns `true` if a message has arrived again only because another one of its batch was asked for.
    pub(super) fn is_surplus(&self, receipt: &Receipt) -> bool {
        let requested = self.batches.requested.get(&receipt.entry()).zip(receipt.id.index());
        requested.is_some_and(|(acknowledged, index)| {
            acknowledged.contains(&index) || self.unacked.contains_key(&receipt.key())
        })
    }
}
