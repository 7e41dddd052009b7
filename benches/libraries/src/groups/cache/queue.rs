//! The FIFO removal queue of the peer.
//!
//! A removed entry stays queued until it reaches the head, where any eviction drops it regardless of age. The
//! queue is a `SegQueue`, which is cheaper here than a locked queue. `SegQueue` cannot peek, so the single
//! consumer stores the head separately.

use std::sync::{Arc, Mutex, PoisonError};

use crossbeam_queue::SegQueue;

use super::entry::Entry;
use super::tested::Options;

/// An entry queued for eviction.
#[derive(Debug)]
struct Waiting {
    entry: Arc<Entry>,
    time: u64,
    requeues: u32,
}

/// Selects the entries to evict.
#[derive(Clone, Copy, Debug)]
pub(super) enum Evict {
    /// Evicts entries older than this timestamp.
    Before(u64),
    /// Evicts at least this much weight.
    Weight(u64),
}

/// Eviction candidates, in insertion order.
#[derive(Debug)]
pub(super) struct RemovalQueue {
    waiting: SegQueue<Waiting>,
    /// The entry that was popped but not yet evicted. The lock also serializes evictions.
    head: Mutex<Option<Waiting>>,
    options: Options,
}

impl RemovalQueue {
    pub(super) fn new(options: Options) -> Self {
        Self { waiting: SegQueue::new(), head: Mutex::new(None), options }
    }

    #[inline]
    pub(super) fn push(&self, entry: Arc<Entry>, time: u64) {
        self.waiting.push(Waiting { entry, time, requeues: 0 });
    }

    /// Evicts entries and returns their number. Calls `remove` to take each one out of its map.
    pub(super) fn evict(&self, evict: Evict, now: u64, mut remove: impl FnMut(&Entry)) -> u64 {
        let mut kept = self.head.lock().unwrap_or_else(PoisonError::into_inner);
        let (mut entries, mut weight) = (0, 0);
        while let Some(mut head) = kept.take().or_else(|| self.waiting.pop()) {
            if head.entry.is_removed() {
                continue;
            }
            let goes_on = match evict {
                Evict::Before(time) => head.time < time,
                Evict::Weight(wanted) => weight < wanted,
            };
            if !goes_on {
                *kept = Some(head);
                break;
            }
            if head.requeues < self.options.max_requeues && head.entry.is_expected() {
                head.time = now;
                head.requeues += 1;
                self.waiting.push(head);
            } else {
                entries += 1;
                weight += head.entry.weight();
                remove(&head.entry);
            }
        }
        entries
    }
}

#[cfg(test)]
mod tests {
    use super::super::entry::one_byte;
    use super::*;

    fn entry(id: i64) -> Arc<Entry> {
        Arc::new(Entry::new((0, id), one_byte()))
    }

    fn evicted(queue: &RemovalQueue, evict: Evict) -> Vec<i64> {
        let mut gone = Vec::new();
        queue.evict(evict, 100, |entry| gone.push(entry.position().1));
        gone
    }

    #[test]
    fn removed_entries_are_dropped_only_from_the_front() {
        let queue = RemovalQueue::new(Options::default());
        let entries: Vec<_> = (0..3).map(entry).collect();
        for entry in &entries {
            queue.push(Arc::clone(entry), 1);
        }
        entries[0].set_removed();
        entries[2].set_removed();
        assert!(evicted(&queue, Evict::Before(0)).is_empty());
        assert_eq!(entries.iter().map(Arc::strong_count).collect::<Vec<_>>(), [1, 2, 2]);
        assert_eq!(evicted(&queue, Evict::Before(2)), [1]);
        assert!(entries.iter().all(|entry| Arc::strong_count(entry) == 1));
    }

    #[test]
    fn expected_entry_is_requeued_once_and_evicted_last() {
        let queue = RemovalQueue::new(Options { max_requeues: 1 });
        let entries: Vec<_> = (0..3).map(entry).collect();
        entries[0].renew(1);
        for entry in &entries {
            queue.push(Arc::clone(entry), 1);
        }
        assert_eq!(evicted(&queue, Evict::Weight(1)), [1]);
        assert_eq!(evicted(&queue, Evict::Weight(2)), [2, 0]);
        assert!(entries.iter().all(|entry| Arc::strong_count(entry) == 1));
    }
}
