//! The order in which a broker of a cluster reads its closed topics.

use std::collections::BTreeSet;
use std::ops::Bound;

/// The number of changed topics above which further ones are left to a scan.
const MAX_STALE: usize = 20_000;

/// Alternates between the topics that have changed and those of a scan, so that neither starves the other.
#[derive(Default)]
pub(super) struct ReadQueue {
    /// The rest of the scan's current page.
    pub(super) unscanned: Vec<String>,
    /// Whether a scan must begin once the current one has finished.
    pub(super) must_scan: bool,
    stale: BTreeSet<String>,
    /// The name after which the round-robin over `stale` continues.
    last_stale: String,
    is_scans_turn: bool,
}

impl ReadQueue {
    /// Queues a topic, or requests a scan if the queue is full.
    ///
    /// A topic that `is_reported` is always queued, because a scan would miss its deletion. Those have their own limit.
    pub(super) fn mark_stale(&mut self, name: String, is_reported: bool) {
        if is_reported || self.stale.len() < MAX_STALE {
            self.stale.insert(name);
        } else if !self.stale.contains(&name) {
            self.must_scan = true;
        }
    }

    /// Removes and returns the next topic to read.
    pub(super) fn pop(&mut self) -> Option<String> {
        self.is_scans_turn = !self.is_scans_turn;
        if self.is_scans_turn {
            self.unscanned.pop().or_else(|| self.pop_stale())
        } else {
            self.pop_stale().or_else(|| self.unscanned.pop())
        }
    }

    fn pop_stale(&mut self) -> Option<String> {
        let later = (Bound::Excluded(self.last_stale.as_str()), Bound::Unbounded);
        let next = self.stale.range::<str, _>(later).next().or_else(|| self.stale.first())?;
        self.last_stale.clone_from(next);
        self.stale.take(&self.last_stale)
    }
}

#[cfg(test)]
mod tests {
    use super::{MAX_STALE, ReadQueue};

    #[test]
    fn topics_that_keep_changing_starve_neither_each_other_nor_the_scan() {
        let mut queue = ReadQueue { unscanned: vec!["y".to_owned(), "x".to_owned()], ..ReadQueue::default() };
        let order = [(); 6].map(|()| {
            for name in ["a", "b", "c"] {
                queue.mark_stale(name.to_owned(), false);
            }
            queue.pop().unwrap()
        });
        assert_eq!(order, ["x", "a", "y", "b", "c", "a"]);
    }

    #[test]
    fn a_full_queue_leaves_unreported_topics_to_a_scan() {
        let mut queue = ReadQueue::default();
        for index in (0..MAX_STALE).chain([0]) {
            queue.mark_stale(index.to_string(), false);
        }
        queue.mark_stale("reported".to_owned(), true);
        assert!(!queue.must_scan);

        queue.mark_stale("other".to_owned(), false);
        assert!(queue.must_scan);
        assert_eq!(std::iter::from_fn(|| queue.pop()).skip(MAX_STALE).collect::<Vec<_>>(), ["reported"]);
    }
}
