//! Fits commits to a store's [`MetadataLimits`], and bounds the number of reads in flight.

use std::collections::VecDeque;

use folio_log::Answer;
use folio_log::storage::ask;
use folio_log::storage::callback::{Unanswered, detach};

use crate::storage::{Change, Expected, MAX_KEY_BYTES, MAX_VALUE_BYTES, MetadataLimits};

/// The number of changes at which a divisible update is split, even if the store allows more.
const MAX_BATCH_CHANGES: usize = 1_000;

/// The maximum number of requests that one [`Pipeline`] has in flight.
const MAX_READS_IN_FLIGHT: usize = 32;

/// The changes in a commit of the record that are not pieces of a cursor: the record, a new page, a page
/// deletion and a cursor's head.
const RESERVED_CHANGES: usize = 4;

impl MetadataLimits {
    /// Returns the limits for an update that need not be atomic.
    pub(super) fn for_batches(self) -> Self {
        Self { max_changes: self.max_changes.min(MAX_BATCH_CHANGES), ..self }
    }

    /// Returns the number of changes that a commit of the record needs besides full pieces and page deletions.
    fn reserved_changes(self) -> usize {
        // A journal is a piece of its own, and splits another.
        RESERVED_CHANGES + if self.cursor_budget.is_some() { 2 } else { 0 }
    }

    /// Returns the maximum number of full pieces that a cursor can have besides its head.
    fn max_cursor_pieces(self) -> usize {
        // A cursor write also has the head and the fence key.
        let by_size = (self.max_bytes - MAX_KEY_BYTES) / (MAX_KEY_BYTES + MAX_VALUE_BYTES) - 1;
        by_size.min(self.max_changes - self.reserved_changes())
    }

    /// Returns `configured`, or the largest `max_cursor_bytes` that fits in one commit if that is less.
    pub(crate) fn cap_cursor_bytes(self, configured: usize) -> usize {
        configured.min(self.max_cursor_pieces().saturating_mul(MAX_VALUE_BYTES))
    }

    /// Returns the number of page deletions that fit in any commit of the record. It is at least 1.
    pub(super) fn max_page_deletions(self) -> usize {
        (self.max_changes - self.reserved_changes() - self.max_cursor_pieces() + 1).min(MAX_BATCH_CHANGES)
    }
}

/// Returns a change that deletes `key` unconditionally.
pub(super) fn key_deletion(key: String) -> Change {
    Change { key, expected: Expected::Any, value: None }
}

/// The changes of one commit, which grows up to a store's limits.
pub(crate) struct CommitBatch {
    pub(super) changes: Vec<Change>,
    bytes: usize,
    limits: MetadataLimits,
}

impl CommitBatch {
    pub(super) fn new(limits: MetadataLimits) -> Self {
        Self { changes: Vec::new(), bytes: 0, limits }
    }

    /// Returns `true` if all of `changes` fit. An empty batch takes anything, so that callers make progress.
    pub(super) fn fits(&self, changes: &[Change]) -> bool {
        self.changes.is_empty()
            || self.changes.len() + changes.len() <= self.limits.max_changes
                && self.bytes + changes.iter().map(Change::size).sum::<usize>() <= self.limits.max_bytes
    }

    pub(super) fn push(&mut self, change: Change) {
        self.bytes += change.size();
        self.changes.push(change);
    }

    /// Moves changes from the front of `pending` into the batch until it is full.
    pub(super) fn fill(&mut self, pending: &mut VecDeque<Change>) {
        while pending.front().is_some_and(|next| self.fits(std::slice::from_ref(next))) {
            let Some(next) = pending.pop_front() else { return };
            self.push(next);
        }
    }

    /// Removes and returns the changes at the front of `pending` that fit in one commit.
    pub(crate) fn take(limits: MetadataLimits, pending: &mut VecDeque<Change>) -> Vec<Change> {
        let mut batch = Self::new(limits);
        batch.fill(pending);
        batch.changes
    }
}

/// Starts a request for each item, a limited number at a time, and returns the results in order.
pub(super) struct Pipeline<I, F, T, E> {
    items: std::vec::IntoIter<I>,
    start: F,
    in_flight: VecDeque<(I, Answer<T, E>)>,
}

impl<I, F: FnMut(&I) -> Answer<T, E>, T, E> Pipeline<I, F, T, E> {
    pub(super) fn new(items: Vec<I>, start: F) -> Self {
        Self { items: items.into_iter(), start, in_flight: VecDeque::new() }
    }

    /// Returns the next item and the result of its request.
    pub(super) async fn next(&mut self) -> Option<(I, Result<T, E>)> {
        for item in self.items.by_ref().take(MAX_READS_IN_FLIGHT - self.in_flight.len()) {
            let answer = (self.start)(&item);
            self.in_flight.push_back((item, answer));
        }

        let (item, answer) = self.in_flight.pop_front()?;
        Some((item, answer.await))
    }
}

/// Starts `future` in the background, and returns a future of its result.
pub(super) fn spawn<T: Send + 'static, E: Unanswered + Send + 'static>(
    future: impl Future<Output = Result<T, E>> + Send + 'static,
) -> Answer<T, E> {
    ask(|done| detach(async move { done.complete(future.await) }))
}
