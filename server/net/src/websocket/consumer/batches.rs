//! Redelivers single messages of a batch in a Shared or `Key_Shared` subscription.
//!
//! A broker redelivers whole entries, and each copy reflects only the acknowledgements that preceded it. The session
//! therefore requests a new copy only after it has delivered the previous copy. From the new copy, it omits the
//! messages that the client has acknowledged since, or is still processing.

use std::collections::{BTreeMap, BTreeSet};

use super::Consumer;
use super::ids::{EntryKey, Receipt};
use super::inbox::Received;

/// The maximum number of tracked batches. Forgetting a batch can cause duplicates, but loses no message.
const MAX_REQUESTED: usize = 1_000;

#[derive(Default)]
pub(super) struct Batches {
    /// For each batch whose redelivery was requested, the indexes that have been acknowledged since.
    requested: BTreeMap<EntryKey, BTreeSet<u32>>,
    /// The messages that are due for redelivery while a copy of their batch is still being delivered.
    deferred: Vec<Receipt>,
}

impl Batches {
    /// Records an acknowledgement that a requested copy of the message's batch may not reflect.
    pub(super) fn note_ack(&mut self, receipt: &Receipt) {
        if let Some(acknowledged) = self.requested.get_mut(&receipt.entry_key())
            && let Some(index) = receipt.id.index_in_batch()
        {
            acknowledged.insert(index);
        }
    }

    fn note_request(&mut self, batch: EntryKey) {
        if self.requested.len() >= MAX_REQUESTED {
            self.requested.pop_first();
        }
        self.requested.entry(batch).or_default();
    }

    /// Forgets a source that has reconnected, because its subscription may have been moved back.
    pub(super) fn forget(&mut self, source: usize) {
        self.requested.retain(|batch, _| batch.source != source);
        self.deferred.retain(|receipt| receipt.source != source);
    }
}

impl Consumer {
    /// Returns the due and the deferred messages whose redelivery can be requested now, and defers the others.
    pub(super) fn take_requestable(&mut self, mut due: Vec<Receipt>) -> Vec<Receipt> {
        due.append(&mut self.batches.deferred);

        // An ordered subscription discards its queued entries with each request, so no older copy remains.
        if self.options.is_ordered() || !due.iter().any(Receipt::is_batched) {
            return due;
        }

        let mut queued: BTreeSet<_> = self.inbox.iter().map(Received::key).collect();
        if let Some(current) = &self.current {
            queued.insert(current.key());
        }

        let mut requestable = Vec::new();
        for receipt in due {
            if !receipt.is_batched() {
                requestable.push(receipt);
            } else if queued.contains(&receipt.entry_key()) {
                self.batches.deferred.push(receipt);
            } else {
                self.batches.note_request(receipt.entry_key());
                requestable.push(receipt);
            }
        }
        requestable
    }

    /// Cancels the pending redeliveries of `entry`, because a copy of it is about to be delivered.
    pub(super) fn cancel_redeliveries(&mut self, entry: EntryKey) {
        if self.batches.requested.contains_key(&entry) {
            self.nacked.retain(|nacked| nacked.receipt.entry_key() != entry);
            self.batches.deferred.retain(|receipt| receipt.entry_key() != entry);
        }
    }

    /// Returns `true` if a message has arrived again only because another message of its batch was requested.
    pub(super) fn is_unwanted_copy(&self, receipt: &Receipt) -> bool {
        let Some(acknowledged) = self.batches.requested.get(&receipt.entry_key()) else { return false };
        let Some(index) = receipt.id.index_in_batch() else { return false };

        acknowledged.contains(&index) || self.unacked.contains_key(&receipt.message_key())
    }
}
