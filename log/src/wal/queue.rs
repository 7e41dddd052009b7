//! The store's queue of changes, and the limit on its size.

use std::collections::{BTreeMap, VecDeque};
use std::task::Waker;

use super::change::{Change, Completion};
use super::registry::{LogState, Registry};
use super::unsynced::Unsynced;
use crate::storage::StoreError;

/// The number of changes for which an empty queue retains space.
const IDLE_CAPACITY: usize = 1024;

#[derive(Default)]
pub(crate) struct Queue {
    changes: VecDeque<Change>,
    /// The size of the changes that are queued or being written.
    bytes: usize,
    max_bytes: usize,
    /// Low after a group has found the disk full, so that the next ones need not be halved as often.
    max_group_changes: usize,
    next_ticket: u64,
    /// The tasks that wait for room, by ticket. A task's waker is taken when it is woken.
    pub(crate) waiters: BTreeMap<u64, Option<Waker>>,
}

impl Queue {
    pub(crate) fn new(max_bytes: usize) -> Self {
        Self { max_bytes, max_group_changes: usize::MAX, ..Self::default() }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn take_ticket(&mut self) -> u64 {
        self.next_ticket += 1;
        self.next_ticket
    }

    /// Returns `true` if `change` is within the limit. Any change is if it is the only one.
    pub(crate) fn has_room_for(&self, change: &Change) -> bool {
        // Appends must not crowd out a vote, a truncation or a flush.
        let share = if change.has_append() { 1 } else { 2 };
        self.bytes == 0 || self.bytes + change.queued_bytes <= self.max_bytes.saturating_mul(share)
    }

    /// Returns `true` if `change` may be queued without waiting. A stream of appends must not starve the waiters.
    pub(crate) fn admits(&self, change: &Change) -> bool {
        let overtakes = self.bytes > 0 && !self.waiters.is_empty() && change.has_append();
        self.has_room_for(change) && !overtakes
    }

    /// Returns the waker of the task that gets the next room, unless it is woken already.
    pub(crate) fn take_first_waker(&mut self) -> Option<Waker> {
        self.waiters.values_mut().next()?.take()
    }

    pub(crate) fn push(&mut self, mut change: Change) {
        for edit in &change.edits {
            edit.log.state.lock().queued_bytes += edit.queued_bytes();
        }
        self.bytes += change.queued_bytes;

        change.ticket = self.take_ticket();
        change.plan();
        self.changes.push_back(change);
    }

    /// Removes the changes of the next commit: the first, and more up to `max_bytes`. The first decides about the sync.
    pub(crate) fn take_group(&mut self, max_bytes: usize) -> Vec<Change> {
        // A change that needs no sync does not wait for that of a later one.
        let syncs = self.changes.front().is_some_and(|first| first.completion == Completion::Synced);
        let mut bytes = 0;
        let fitting = self.changes.iter().take_while(|change| {
            let is_first = bytes == 0;
            bytes += change.queued_bytes;
            is_first || (bytes <= max_bytes && (syncs || change.completion == Completion::Written))
        });

        let count = fitting.take(self.max_group_changes).count();
        let group = self.changes.drain(..count).collect();
        if self.changes.is_empty() {
            self.changes.shrink_to(IDLE_CAPACITY);
        }
        group
    }

    /// Returns the second half of a group to the front of the queue.
    pub(crate) fn halve(&mut self, group: &mut Vec<Change>) {
        self.max_group_changes = group.len() / 2;
        for change in group.drain(self.max_group_changes..).rev() {
            self.changes.push_front(change);
        }
    }

    /// Ends a group that was stored.
    pub(crate) fn succeed(&mut self, group: &[Change], registry: &Registry) {
        self.max_group_changes = self.max_group_changes.saturating_mul(2);
        for change in group {
            self.release(change, registry, |state| state.unsynced.retire(change.ticket));
        }
    }

    /// Moves all queued changes to `group`, because the store has stopped.
    pub(crate) fn take_all(&mut self, group: &mut Vec<Change>) {
        group.extend(self.changes.drain(..));
    }

    /// Moves the queued appends to `group` that need at least as much space as its only change, which has found none.
    ///
    /// Otherwise a long queue would be planned again for each of them. Appends after a removal may find space, and
    /// stay.
    pub(crate) fn take_doomed_appends(&mut self, group: &mut Vec<Change>) {
        let [refused] = group.as_slice() else { return };
        if !refused.has_append() {
            return;
        }

        let refused_bytes = refused.queued_bytes;
        let is_doomed = |change: &Change| change.has_append() && change.queued_bytes >= refused_bytes;
        let mut retained = Vec::new();
        while let Some(change) = self.changes.pop_front() {
            if is_doomed(&change) {
                group.push(change);
                continue;
            }

            let may_free_space = change.has_removal();
            retained.push(change);
            if may_free_space {
                break;
            }
        }
        for change in retained.into_iter().rev() {
            self.changes.push_front(change);
        }
    }

    /// Sets the error of a group that was not stored, and plans the queued changes without it.
    ///
    /// A flush does not report the errors of other changes, so it fails only if changes that succeeded are `unsynced`.
    pub(crate) fn fail(
        &mut self,
        group: &mut [Change],
        error: &StoreError,
        unsynced: bool,
        registry: &Registry,
    ) {
        for change in &mut *group {
            if unsynced || !change.edits.is_empty() {
                change.set_error(error.clone().into());
            }
            self.release(change, registry, |_| {});
        }

        // No plan depends on a value, or on another log's changes that have failed.
        let planned = || group.iter().filter(|change| !change.is_only_value());
        let has_dependents =
            planned().flat_map(|change| &change.edits).any(|edit| edit.log.state.lock().queued_bytes > 0);
        planned().for_each(forget_plan);
        if has_dependents {
            self.replan();
        }
    }

    /// Plans the queued changes again, from the stored states of their logs. No commit may be in progress.
    pub(crate) fn replan(&mut self) {
        self.changes.iter().for_each(forget_plan);
        self.changes.iter_mut().for_each(Change::plan);
    }

    /// Ends the accounting of a change, and calls `update` for the log of each edit.
    fn release(&mut self, change: &Change, registry: &Registry, update: impl Fn(&mut LogState)) {
        self.bytes -= change.queued_bytes;
        for edit in &change.edits {
            registry.release(&edit.log, |state| {
                update(state);
                state.queued_bytes -= edit.queued_bytes();
            });
        }
    }
}

fn forget_plan(change: &Change) {
    for edit in &change.edits {
        let mut state = edit.log.state.lock();
        state.unsynced = Unsynced::new(&state.contents);
    }
}
