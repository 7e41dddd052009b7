//! The store's queue of changes, and the limit on its size.

use std::collections::{BTreeMap, VecDeque};
use std::task::Waker;

use super::change::Change;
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
            edit.log.state.lock().pending_edits += 1;
        }
        self.bytes += change.queued_bytes;

        change.ticket = self.take_ticket();
        change.plan();
        self.changes.push_back(change);
    }

    /// Removes the changes of the next commit: the first, and more up to `max_bytes`.
    pub(crate) fn take_group(&mut self, max_bytes: usize) -> Vec<Change> {
        let mut bytes = 0;
        let fitting = self.changes.iter().take_while(|change| {
            let is_first = bytes == 0;
            bytes += change.queued_bytes;
            is_first || bytes <= max_bytes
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

    /// Sets the error of a group that was not stored, and plans the queued changes without it.
    ///
    /// The queued changes that would fail in the same way join the group, so that a long queue is not planned again
    /// for each of them.
    pub(crate) fn fail(&mut self, group: &mut Vec<Change>, error: &StoreError, registry: &Registry) {
        // No plan depends on a value.
        if !group.iter().all(Change::is_only_value) {
            let refused = &group[0];
            let fails_too = |change: &Change| match error {
                StoreError::Full if refused.has_append() => {
                    change.has_append() && change.queued_bytes >= refused.queued_bytes / 2
                }
                StoreError::Full if refused.has_value() => change.has_value(),
                _ => true,
            };
            let failing;
            (failing, self.changes) = self.changes.drain(..).partition(fails_too);
            group.extend(failing);

            group.iter().for_each(forget_plan);
            self.replan();
        }

        for change in group {
            // A flush does not report the errors of other changes.
            if !change.edits.is_empty() {
                change.set_error(error.clone().into());
            }
            self.release(change, registry, |_| {});
        }
    }

    /// Plans the queued changes again, from the synced states of their logs. No commit may be in progress.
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
                state.pending_edits -= 1;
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
