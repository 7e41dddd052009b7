//! The store's queue of changes, and the limit on its size.

use std::collections::{BTreeMap, VecDeque};
use std::task::Waker;

use folio_sync::Arc;

use super::change::{Change, Completion};
use super::error::LogError;
use super::registry::{LogState, Registry, SharedLog};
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
        change.start();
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

    /// Ends a group that was stored, apart from the changes that were planned to fail.
    pub(crate) fn succeed(&mut self, group: &mut Vec<Change>, registry: &Registry) {
        self.max_group_changes = self.max_group_changes.saturating_mul(2);
        let stored = group.len();
        if group.iter().any(Change::has_failed) {
            self.record_errors(group);
        }

        for change in &group[..stored] {
            self.release(change, registry, |state| state.unsynced.retire(change.ticket));
        }
        for change in &group[stored..] {
            self.release(change, registry, |_| {});
        }

        // The changes that have joined were planned to fail too, but a batch has also reset its other logs' errors.
        if group[stored..].iter().any(|change| change.edits.len() > 1) {
            self.replan();
        }
    }

    /// Moves all queued changes to `group`, because the store has stopped.
    pub(crate) fn take_all(&mut self, group: &mut Vec<Change>) {
        group.extend(self.changes.drain(..));
    }

    /// Sets the error of a group that was not stored, and plans the queued changes without it.
    ///
    /// A flush fails with that error only if changes that succeeded are `unsynced`.
    pub(crate) fn fail(
        &mut self,
        group: &mut Vec<Change>,
        error: &StoreError,
        unsynced: bool,
        registry: &Registry,
    ) {
        for change in &mut *group {
            if unsynced || !change.edits.is_empty() {
                change.set_error(error.clone().into());
            }
        }
        self.record_errors(group);
        for change in &*group {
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

    /// Records the errors of `group`, and moves the queued appends to it that fail because of those.
    fn record_errors(&mut self, group: &mut Vec<Change>) {
        let mut stopped = StoppedLogs::default();
        for change in &mut *group {
            stopped.record(change);
        }
        if stopped.0.is_empty() {
            return;
        }

        // A batch that fails here also stops the other logs that it appends to.
        for _ in 0..self.changes.len() {
            let Some(mut change) = self.changes.pop_front() else { break };
            if let Some(error) = stopped.error_of(&change) {
                change.set_error(error);
                stopped.record(&mut change);
                group.push(change);
            } else {
                self.changes.push_back(change);
            }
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

/// The logs whose queued appends fail, by address.
#[derive(Default)]
struct StoppedLogs(BTreeMap<*const SharedLog, LogError>);

impl StoppedLogs {
    /// Records the error of `change`, if it has one, and adds the logs that it appends to.
    fn record(&mut self, change: &mut Change) {
        change.record_error();
        let Some(error) = change.error() else { return };

        for log in change.appended_logs() {
            self.0.entry(Arc::as_ptr(log)).or_insert_with(|| {
                // The later appends to the log leave the queue, and those that wait for room fail too.
                log.state.lock().unsynced.append_error = None;
                log.failures.fail_started(error);
                error.clone()
            });
        }
    }

    /// Returns the error of `change`, if it appends to one of the logs.
    fn error_of(&self, change: &Change) -> Option<LogError> {
        let cause = change.appended_logs().find_map(|log| self.0.get(&Arc::as_ptr(log)))?;
        Some(cause.clone().for_later_append())
    }
}

fn forget_plan(change: &Change) {
    for edit in &change.edits {
        let mut state = edit.log.state.lock();
        state.unsynced = Unsynced::new(&state.contents);
    }
}
