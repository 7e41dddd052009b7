//! Whose turn it is.

use std::collections::{BTreeMap, VecDeque};

use super::ConsumerIndex;

/// Consumers that may be given something: those with the lowest priority number first, and in turns among them.
#[derive(Debug, Default)]
pub(crate) struct PriorityRoundRobin {
    levels: BTreeMap<i32, VecDeque<ConsumerIndex>>,
    /// Who is in one of them.
    is_queued: Vec<bool>,
}

impl PriorityRoundRobin {
    /// Puts a consumer at the end of those with its priority, unless it is there.
    pub(crate) fn insert(&mut self, priority: i32, seat: ConsumerIndex) {
        let number = usize::from(seat);
        if number >= self.is_queued.len() {
            self.is_queued.resize(number + 1, false);
        }
        if !std::mem::replace(&mut self.is_queued[number], true) {
            self.levels.entry(priority).or_default().push_back(seat);
        }
    }

    /// All are gone of whom this is not so.
    pub(crate) fn retain(&mut self, is_there: impl Fn(ConsumerIndex) -> bool) {
        let is_in = &mut self.is_queued;
        self.levels.retain(|_, level| {
            level.retain(|seat| {
                is_in[usize::from(*seat)] = is_there(*seat);
                is_in[usize::from(*seat)]
            });
            !level.is_empty()
        });
    }

    /// Whose turn it is; those who are not ready any more are left out until they [enter](Self::enter) again.
    pub(crate) fn next(&mut self, is_ready: impl Fn(ConsumerIndex) -> bool) -> Option<ConsumerIndex> {
        for level in self.levels.values_mut() {
            while let Some(&seat) = level.front() {
                if is_ready(seat) {
                    return Some(seat);
                }
                level.pop_front();
                self.is_queued[usize::from(seat)] = false;
            }
        }
        None
    }

    /// The one whose turn it is has had it.
    pub(crate) fn advance(&mut self) {
        if let Some(level) = self.levels.values_mut().find(|level| !level.is_empty()) {
            level.rotate_left(1);
        }
    }
}
