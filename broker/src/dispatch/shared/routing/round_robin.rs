//! Selects the consumers of a Shared subscription by priority and round robin.

use std::collections::{BTreeMap, VecDeque};

use super::ConsumerIndex;

/// A round robin over the ready consumers of each priority level. Lower levels are served first.
#[derive(Debug, Default)]
pub(crate) struct PriorityRoundRobin {
    levels: BTreeMap<i32, VecDeque<ConsumerIndex>>,
    /// Whether each consumer, by index, is in `levels`.
    is_queued: Vec<bool>,
}

impl PriorityRoundRobin {
    /// Appends a consumer to its priority level. Does nothing if it is already queued.
    pub(crate) fn insert(&mut self, priority: i32, consumer: ConsumerIndex) {
        let index = usize::from(consumer);
        if index >= self.is_queued.len() {
            self.is_queued.resize(index + 1, false);
        }
        if !std::mem::replace(&mut self.is_queued[index], true) {
            self.levels.entry(priority).or_default().push_back(consumer);
        }
    }

    /// Retains only the consumers for which `keep` returns `true`.
    pub(crate) fn retain(&mut self, keep: impl Fn(ConsumerIndex) -> bool) {
        let is_queued = &mut self.is_queued;
        self.levels.retain(|_, level| {
            level.retain(|consumer| {
                is_queued[usize::from(*consumer)] = keep(*consumer);
                is_queued[usize::from(*consumer)]
            });
            !level.is_empty()
        });
    }

    /// Returns the first ready consumer, without advancing past it.
    ///
    /// Consumers that are found not to be ready are removed until they are [inserted](Self::insert) again.
    pub(crate) fn next(&mut self, is_ready: impl Fn(ConsumerIndex) -> bool) -> Option<ConsumerIndex> {
        for level in self.levels.values_mut() {
            while let Some(&consumer) = level.front() {
                if is_ready(consumer) {
                    return Some(consumer);
                }
                level.pop_front();
                self.is_queued[usize::from(consumer)] = false;
            }
        }
        None
    }

    /// Moves the current consumer to the back of its priority level.
    pub(crate) fn advance(&mut self) {
        if let Some(level) = self.levels.values_mut().find(|level| !level.is_empty()) {
            level.rotate_left(1);
        }
    }
}
