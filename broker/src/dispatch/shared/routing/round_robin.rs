//! Selects the consumers of a Shared subscription by priority and round robin.

use std::collections::VecDeque;

use super::ConsumerIndex;

/// The queued consumers of one priority.
#[derive(Debug)]
struct Level {
    priority: i32,
    consumers: VecDeque<ConsumerIndex>,
}

/// A round robin over the ready consumers of each priority level. Lower levels are served first.
#[derive(Debug, Default)]
pub(crate) struct PriorityRoundRobin {
    /// Sorted by priority. Most subscriptions have one level, for which a map would allocate eleven.
    levels: Vec<Level>,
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
        if std::mem::replace(&mut self.is_queued[index], true) {
            return;
        }

        let level =
            self.levels.binary_search_by_key(&priority, |level| level.priority).unwrap_or_else(|at| {
                self.levels.reserve_exact(1);
                self.levels.insert(at, Level { priority, consumers: VecDeque::new() });
                at
            });
        self.levels[level].consumers.push_back(consumer);
    }

    /// Retains only the consumers for which `keep` returns `true`.
    pub(crate) fn retain(&mut self, keep: impl Fn(ConsumerIndex) -> bool) {
        let is_queued = &mut self.is_queued;
        self.levels.retain_mut(|level| {
            level.consumers.retain(|consumer| {
                is_queued[usize::from(*consumer)] = keep(*consumer);
                is_queued[usize::from(*consumer)]
            });
            !level.consumers.is_empty()
        });
    }

    /// Returns the first ready consumer, without advancing past it.
    ///
    /// Consumers that are found not to be ready are removed until they are [inserted](Self::insert) again.
    pub(crate) fn next(&mut self, is_ready: impl Fn(ConsumerIndex) -> bool) -> Option<ConsumerIndex> {
        for level in &mut self.levels {
            while let Some(&consumer) = level.consumers.front() {
                if is_ready(consumer) {
                    return Some(consumer);
                }
                level.consumers.pop_front();
                self.is_queued[usize::from(consumer)] = false;
            }
        }
        None
    }

    /// Moves the current consumer to the back of its priority level.
    pub(crate) fn advance(&mut self) {
        if let Some(level) = self.levels.iter_mut().find(|level| !level.consumers.is_empty()) {
            level.consumers.rotate_left(1);
        }
    }
}
