//! Routes entries by hash, and keeps each hash with one consumer at a time.

use std::collections::HashSet;

use super::{ConsumerIndex, HashSelector, NO_HASH, PendingAcks, UnackedHashes};

/// Decides which consumer may receive the entries of a hash.
///
/// In a `Key_Shared` subscription the hash is that of the message key. A hash is *draining* while a
/// consumer other than its owner has unacknowledged entries with it. In a Shared subscription only chunks
/// have a hash, which sends all chunks of a message to the same consumer.
#[derive(Debug)]
pub(crate) struct KeyRouter {
    /// `None` in a Shared subscription.
    pub(crate) selector: Option<HashSelector>,
    /// Tracking costs time for every entry, so it is on only while needed: in `Key_Shared` during a
    /// membership update and while a hash is draining, and in Shared from the first chunk on.
    unacked_hashes: Option<UnackedHashes>,
    draining: HashSet<u16>,
}

impl KeyRouter {
    pub(crate) fn new(is_key_shared: bool) -> Self {
        Self {
            selector: is_key_shared.then(HashSelector::new),
            unacked_hashes: None,
            draining: HashSet::new(),
        }
    }

    #[inline]
    pub(crate) fn is_key_shared(&self) -> bool {
        self.selector.is_some()
    }

    /// Returns `true` if each entry must claim its hash and release it.
    #[inline]
    pub(crate) fn tracks_hashes(&self) -> bool {
        self.unacked_hashes.is_some()
    }

    /// Returns the size of the tables.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.selector.as_ref().map_or(0, HashSelector::memory_bytes)
            + self.unacked_hashes.as_ref().map_or(0, |_| UnackedHashes::BYTES)
    }

    /// Returns the number of draining hashes.
    pub(crate) fn draining(&self) -> usize {
        self.draining.len()
    }

    /// Returns the consumer that must receive entries with `hash`, if there is one.
    #[inline]
    pub(crate) fn destination(&self, hash: u16) -> Option<ConsumerIndex> {
        match (&self.selector, &self.unacked_hashes) {
            (Some(selector), _) => selector.owner(hash),
            (None, Some(hashes)) if hash != NO_HASH => hashes.holder(hash),
            _ => None,
        }
    }

    /// Returns `true` if a consumer other than the owner of `hash` has unacknowledged entries with it.
    #[inline]
    pub(crate) fn is_draining(&self, hash: u16) -> bool {
        let (Some(selector), Some(hashes)) = (&self.selector, &self.unacked_hashes) else { return false };
        hashes.holder(hash).is_some_and(|holder| selector.owner(hash) != Some(holder))
    }

    /// Claims `hash` for one more entry of `consumer`, if hashes are being tracked.
    ///
    /// Returns `false` if another consumer has unacknowledged entries with that hash.
    #[inline]
    pub(crate) fn try_claim_hash(&mut self, consumer: ConsumerIndex, hash: u16) -> bool {
        match &mut self.unacked_hashes {
            Some(hashes) if hash != NO_HASH => hashes.try_claim(hash, consumer),
            _ => true,
        }
    }

    /// Releases the claim of one entry. Returns `true` if it was the last claim on a tracked hash.
    #[inline]
    pub(crate) fn release_hash(&mut self, hash: u16) -> bool {
        let Some(hashes) = self.unacked_hashes.as_mut().filter(|_| hash != NO_HASH) else { return false };
        let is_last = hashes.release(hash);
        if is_last && self.draining.remove(&hash) && self.draining.is_empty() {
            self.unacked_hashes = None;
        }
        is_last
    }

    /// Starts tracking hashes if `hash` belongs to the first chunk that a Shared subscription reads.
    #[inline]
    pub(crate) fn track_if_chunk(&mut self, hash: u16) {
        if !self.is_key_shared() && hash != NO_HASH && self.unacked_hashes.is_none() {
            self.unacked_hashes = Some(UnackedHashes::new());
        }
    }

    /// Starts tracking the hashes of all pending entries, before hashes are reassigned.
    pub(crate) fn begin_rebalance(&mut self, pending: &PendingAcks) {
        // With the set empty, a release during the rebalance cannot stop the tracking.
        self.draining.clear();
        if self.unacked_hashes.is_none() {
            for (consumer, hash) in pending.hashes() {
                let claimed =
                    self.unacked_hashes.get_or_insert_with(UnackedHashes::new).try_claim(hash, consumer);
                debug_assert!(claimed, "hash {hash} is pending at two consumers");
            }
        }
    }

    /// Records which hashes are draining after a reassignment, and stops tracking if none is.
    pub(crate) fn finish_rebalance(&mut self, pending: &PendingAcks) {
        let (Some(selector), Some(_)) = (&self.selector, &self.unacked_hashes) else { return };
        let reassigned = pending.hashes().filter(|(consumer, hash)| selector.owner(*hash) != Some(*consumer));
        self.draining.extend(reassigned.map(|(_, hash)| hash));
        if self.draining.is_empty() {
            self.unacked_hashes = None;
        }
    }
}
