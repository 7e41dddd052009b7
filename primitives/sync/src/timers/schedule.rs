//! A queue of timer jobs ordered by deadline.

use std::collections::{BTreeMap, HashMap};

use super::TimerId;
use crate::Job;
use crate::time::Instant;

/// The pending timer jobs. The owner is responsible for locking.
///
/// Both maps always contain the same timers, so a fired or cancelled timer leaves no entry in either.
#[derive(Debug, Default)]
pub(crate) struct Schedule {
    /// Jobs ordered by deadline, then by insertion order.
    jobs: BTreeMap<(Instant, TimerId), Job>,
    /// The deadline of each pending timer.
    due: HashMap<TimerId, Instant>,
    last_id: u64,
}

impl Schedule {
    /// Adds a job with the deadline `due` and returns its timer ID.
    pub(crate) fn insert(&mut self, due: Instant, job: Job) -> TimerId {
        self.last_id += 1;
        let timer = TimerId::from_raw(self.last_id);
        self.jobs.insert((due, timer), job);
        self.due.insert(timer, due);
        timer
    }

    /// Removes and returns a timer's job, or returns `None` if the timer is not pending.
    pub(crate) fn cancel(&mut self, timer: TimerId) -> Option<Job> {
        let due = self.due.remove(&timer)?;
        self.jobs.remove(&(due, timer))
    }

    /// Returns the earliest deadline, if any.
    pub(crate) fn next_due(&self) -> Option<Instant> {
        self.jobs.first_key_value().map(|(&(due, _), _)| due)
    }

    /// Removes and returns the earliest job if its deadline is at or before `now`.
    pub(crate) fn pop_due(&mut self, now: Instant) -> Option<Job> {
        let first = self.jobs.first_entry()?;
        let (due, timer) = *first.key();
        if due > now {
            return None;
        }
        let job = first.remove();
        self.due.remove(&timer);
        Some(job)
    }

    /// Returns the number of pending jobs.
    pub(crate) fn len(&self) -> usize {
        self.jobs.len()
    }

    /// Removes and returns all jobs in deadline order.
    pub(crate) fn take_all(&mut self) -> Vec<Job> {
        self.due = HashMap::new();
        std::mem::take(&mut self.jobs).into_values().collect()
    }
}
