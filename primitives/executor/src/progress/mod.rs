//! The count of finished tasks, and the callers that wait for it.
//!
//! # Guarantees
//! The count is the position of the first unfinished task. A batch that ends in order, while no caller waits, advances
//! it with one compare-and-set. Memory grows with the number of unfinished batches, not with the finished ones.
//!
//! # Protocol
//! One word holds the count and the flag `LOCKED`. While that flag is set, the word changes only under the lock. It is
//! set while callers wait for the count, and while batches that have ended early wait for an earlier one.
//!
//! A thread that takes the lock first sets the flag, which also tells it the count. When it leaves, it stores the new
//! count, and clears the flag if nothing waits.
//!
//! # Orderings
//! Each change of the count is a Release, and each read an Acquire, so a caller that sees its tasks as finished sees
//! their effects. A batch that advances the count with a compare-and-set continues the release sequence.
//!
//! # Limits
//! The count has 63 bits, because a consumer may hold a batch while the queue's tickets wrap around.

pub(crate) mod consumer;
pub(crate) mod flush;

use std::collections::BTreeMap;
use std::ops::Range;
use std::task::Waker;

use folio_sync::atomic::{AtomicU64, Ordering};
use folio_sync::{Mutex, step};

use crate::failure::FinishError;

const LOCKED: u64 = 1;

/// The count once a handler has been dropped, which is treated as the work at all positions after the last task.
pub(crate) const DROPPED: u64 = u64::MAX >> 1;
/// The goal of callers that wait for the queue to close. The count never reaches it.
pub(crate) const CLOSING: u64 = u64::MAX;

/// What to do when the count reaches a goal. Dropping one runs user code, so that must not happen under the lock.
pub(crate) enum Action {
    Wake(Waker),
    Call(Box<dyn FnOnce() + Send>),
}

impl Action {
    pub(crate) fn run(self) {
        match self {
            Self::Wake(waiter) => waiter.wake(),
            Self::Call(callback) => callback(),
        }
    }
}

/// The place of an [`Action`] in the order in which they run.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Key {
    goal: u64,
    id: u64,
}

/// The count, shifted left by one bit, and `LOCKED`.
#[derive(Default)]
pub(crate) struct Count(AtomicU64);

impl Count {
    /// Counts the tasks at `positions` as finished if they are the next ones and nothing waits. Returns `true` if so.
    #[inline]
    pub(crate) fn try_finish(&self, positions: &Range<u64>) -> bool {
        let Range { start, end } = positions;
        // Release: pairs with `count` and `with_count`.
        step!(
            "progress.advance",
            self.0.compare_exchange(start << 1, end << 1, Ordering::Release, Ordering::Relaxed)
        )
        .is_ok()
    }
}

/// See the [module documentation](self).
#[derive(Default)]
pub(crate) struct Progress {
    pub(crate) word: Count,
    /// Allocated when it is first needed, which keeps an idle queue small.
    state: Mutex<Option<Box<State>>>,
}

#[derive(Default)]
struct State {
    /// The ends of the runs of finished tasks beyond the count, by their starts. No two are adjacent.
    early: BTreeMap<u64, u64>,
    actions: BTreeMap<Key, Action>,
    next_id: u64,
    /// The position of the first task that did not succeed, and the error to report.
    failure: Option<(u64, FinishError)>,
}

impl Progress {
    /// Returns the number of tasks before the first unfinished one.
    #[inline]
    pub(crate) fn count(&self) -> u64 {
        // Acquire: makes the effects of those tasks visible. Pairs with every change of the count.
        self.word.0.load(Ordering::Acquire) >> 1
    }

    /// Counts the tasks at any `positions` as finished, and returns the actions that the caller must run.
    #[must_use]
    pub(crate) fn finish_locked(&self, Range { start, end }: Range<u64>) -> Vec<Action> {
        self.with_count(|state, count| {
            let end = state.early.remove(&end).unwrap_or(end);
            let previous = state.early.range_mut(..start).next_back().map(|(_, end)| end);
            match previous {
                _ if start == *count => *count = end,
                Some(previous_end) if *previous_end == start => *previous_end = end,
                _ => drop(state.early.insert(start, end)),
            }

            let mut ready = Vec::new();
            while let Some(first) = state.actions.first_entry().filter(|first| first.key().goal <= *count) {
                ready.push(first.remove());
            }
            ready
        })
    }

    /// Stores `action` until the count reaches `goal`, and returns its key. Returns the action if that has happened.
    pub(crate) fn add(&self, goal: u64, action: Action) -> Result<Key, Action> {
        self.with_count(|state, count| {
            if goal <= *count {
                return Err(action);
            }

            let key = Key { goal, id: state.next_id };
            state.next_id += 1;
            state.actions.insert(key, action);
            Ok(key)
        })
    }

    /// Removes and returns an action, unless it has been taken to be run. The next batch to end clears the flag.
    pub(crate) fn remove(&self, key: Key) -> Option<Action> {
        self.state.lock().as_mut()?.actions.remove(&key)
    }

    /// Removes and returns the actions whose goal is [`CLOSING`].
    pub(crate) fn take_closing(&self) -> Vec<Action> {
        let mut state = self.state.lock();
        let closing = state.as_mut().map(|state| state.actions.split_off(&Key { goal: CLOSING, id: 0 }));
        closing.into_iter().flat_map(BTreeMap::into_values).collect()
    }

    /// Calls `change` under the lock, with a count that nothing else changes meanwhile. It must not run user code.
    fn with_count<R>(&self, change: impl FnOnce(&mut State, &mut u64) -> R) -> R {
        let mut state = self.state.lock();
        let state = state.get_or_insert_default();
        // Acquire: the store below must pass on the effects of the finished tasks. Pairs with `try_finish`.
        let mut count = step!("progress.lock", self.word.0.fetch_or(LOCKED, Ordering::Acquire)) >> 1;

        let result = change(state, &mut count);

        let has_goals = state.actions.first_key_value().is_some_and(|(key, _)| key.goal != CLOSING);
        let flag = if has_goals || !state.early.is_empty() { LOCKED } else { 0 };
        // Release: pairs with `count`.
        self.word.0.store(count << 1 | flag, Ordering::Release);
        result
    }

    /// Records that the task at `position`, which has not finished yet, did not succeed.
    pub(crate) fn record_failure(&self, position: u64, error: &FinishError) {
        let mut state = self.state.lock();
        let (first, reported) =
            state.get_or_insert_default().failure.get_or_insert_with(|| (position, error.clone()));

        *first = position.min(*first);
        if matches!(reported, FinishError::Rejected(_)) && !matches!(error, FinishError::Rejected(_)) {
            *reported = error.clone();
        }
    }

    /// Returns the result of the tasks before `goal`, which must have finished.
    pub(crate) fn outcome(&self, goal: u64) -> Result<(), FinishError> {
        match self.state.lock().as_ref().and_then(|state| state.failure.as_ref()) {
            Some((position, error)) if *position < goal => Err(error.clone()),
            _ => Ok(()),
        }
    }
}
