//! The simplest cache for the tail of one log: a `VecDeque` behind a `parking_lot::RwLock`.

use std::collections::{VecDeque, vec_deque};

use bytes::Bytes;
use parking_lot::RwLock;

pub(super) struct LockedDeque {
    budget: u64,
    tail: RwLock<Tail>,
}

#[derive(Default)]
struct Tail {
    /// The index of the oldest entry.
    first: u64,
    entries: VecDeque<Bytes>,
    bytes: u64,
}

impl Tail {
    #[inline]
    fn range(&self, from: u64, max: usize) -> vec_deque::Iter<'_, Bytes> {
        let len = self.entries.len();
        let start = from.checked_sub(self.first).and_then(|start| usize::try_from(start).ok());
        let start = start.map_or(len, |start| start.min(len));
        self.entries.range(start..(start + max).min(len))
    }
}

impl LockedDeque {
    pub(super) fn with_budget(budget: u64) -> Self {
        Self { budget, tail: RwLock::default() }
    }

    /// Appends `values`, and evicts the oldest entries that exceed the budget.
    #[inline]
    pub(super) fn append(&self, values: impl IntoIterator<Item = Bytes>) {
        let mut tail = self.tail.write();
        for value in values {
            tail.bytes += value.len() as u64;
            tail.entries.push_back(value);
        }

        while tail.bytes > self.budget {
            let oldest = tail.entries.pop_front().expect("only entries have weight");
            tail.bytes -= oldest.len() as u64;
            tail.first += 1;
        }
    }

    /// Returns clones of up to `max` entries, starting at the index `from`.
    #[inline]
    pub(super) fn contiguous(&self, from: u64, max: usize) -> Vec<Bytes> {
        self.tail.read().range(from, max).cloned().collect()
    }

    /// Like [`contiguous`](Self::contiguous), but adds the clones to `buffer`.
    #[inline]
    pub(super) fn read(&self, from: u64, max: usize, buffer: &mut Vec<Bytes>) {
        buffer.extend(self.tail.read().range(from, max).cloned());
    }
}
