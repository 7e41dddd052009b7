//! The model of a cursor's acknowledgements, in memory and as persisted.

use std::collections::{BTreeMap, BTreeSet};

/// A cursor's acknowledged offsets and its properties.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct AckModel {
    /// All earlier offsets are acknowledged.
    first_unacked: i64,
    individual: BTreeSet<i64>,
    /// The unacknowledged batch indexes of partly acknowledged entries, one bit each.
    ack_sets: BTreeMap<i64, u128>,
    /// The values of the cursor's properties and of its mark-delete properties. Larger is newer.
    pub(crate) values: (u64, u64),
}

impl AckModel {
    pub(crate) fn new(first_unacked: i64) -> Self {
        Self { first_unacked, ..Self::default() }
    }

    pub(crate) fn first_unacked(&self) -> i64 {
        self.first_unacked
    }

    pub(crate) fn is_acked(&self, entry: i64) -> bool {
        entry < self.first_unacked || self.individual.contains(&entry)
    }

    /// Returns the first unacknowledged offset at or after `from`.
    pub(crate) fn next_unacked(&self, from: i64) -> i64 {
        let mut next = from.max(self.first_unacked);
        while self.individual.contains(&next) {
            next += 1;
        }
        next
    }

    /// Returns the number of unacknowledged entries before offset `confirmed`.
    pub(crate) fn backlog(&self, confirmed: i64) -> u64 {
        u64::try_from(confirmed - self.first_unacked).unwrap() - self.individual.len() as u64
    }

    pub(crate) fn ack(&mut self, entry: i64) -> u64 {
        if self.is_acked(entry) {
            return 0;
        }
        self.ack_sets.remove(&entry);
        self.individual.insert(entry);
        self.advance_mark();
        1
    }

    pub(crate) fn ack_before(&mut self, end: i64) -> u64 {
        let count = (self.first_unacked..end).filter(|entry| !self.individual.contains(entry)).count();
        self.first_unacked = self.first_unacked.max(end);
        self.advance_mark();
        count as u64
    }

    /// Acknowledges the batch indexes not set in `unacked`. Returns `true` if that completes the entry.
    pub(crate) fn ack_batch_indexes(&mut self, entry: i64, unacked: u128) -> bool {
        if self.is_acked(entry) {
            return false;
        }
        let unacked = unacked & self.ack_sets.get(&entry).copied().unwrap_or(u128::MAX);
        if unacked == 0 {
            return self.ack(entry) == 1;
        }
        self.ack_sets.insert(entry, unacked);
        false
    }

    pub(crate) fn ack_set(&self, entry: i64) -> Option<u128> {
        self.ack_sets.get(&entry).copied()
    }

    /// Discards all acknowledgements and restarts at `first_unacked`. Keeps the properties.
    pub(crate) fn reset(&mut self, first_unacked: i64) {
        *self = Self { values: self.values, ..Self::new(first_unacked) };
    }

    fn advance_mark(&mut self) {
        self.first_unacked = self.next_unacked(self.first_unacked);
        self.individual = self.individual.split_off(&self.first_unacked);
        self.ack_sets = self.ack_sets.split_off(&self.first_unacked);
    }

    /// Returns whether `self` has every acknowledgement of `other`, and properties at least as new.
    pub(crate) fn contains(&self, other: &Self) -> bool {
        let contains_ack_set = |(&entry, unacked): (&i64, &u128)| {
            self.is_acked(entry) || self.ack_sets.get(&entry).is_some_and(|mine| mine & !unacked == 0)
        };
        self.contains_mark(other)
            && other.individual.iter().all(|&entry| self.is_acked(entry))
            && other.ack_sets.iter().all(contains_ack_set)
    }

    /// Like `contains`, but ignores acknowledgements after the first unacknowledged entry.
    pub(crate) fn contains_mark(&self, other: &Self) -> bool {
        let (mine, theirs) = (self.values, other.values);
        self.first_unacked >= other.first_unacked && mine.0 >= theirs.0 && mine.1 >= theirs.1
    }

    /// Returns whether nothing after the first unacknowledged entry is acknowledged.
    pub(crate) fn has_only_mark(&self) -> bool {
        self.individual.is_empty() && self.ack_sets.is_empty()
    }
}

/// One owner's view of a cursor: its state in memory and the state that it last persisted.
#[derive(Debug, Default)]
pub(crate) struct CursorState {
    pub(crate) acks: AckModel,
    /// The last persisted state, not counting a pending reset.
    pub(crate) written: AckModel,
    /// The earlier value of `written`, if the last persisted state may have been the late write of a failed reset.
    pub(crate) written_before_late_reset: Option<AckModel>,
    /// The inclusive range of offsets that the reset in flight may move the cursor to.
    pub(crate) pending_reset: Option<(i64, i64)>,
    /// The target of a reset that is persisted but has not completed.
    pub(crate) persisted_reset: Option<i64>,
    /// The target ranges of failed resets, whose writes may still be applied.
    pub(crate) failed_resets: Vec<(i64, i64)>,
    /// Identifies the cursor among those created with its name, and counts its resets. A change of either
    /// voids the expectations of earlier flushes.
    pub(crate) generation: (u32, u32),
    pub(crate) is_open: bool,
    /// Whether the owner knows that the cursor exists: it loaded it, or its creation completed.
    pub(crate) is_created: bool,
    /// Whether its deletion was requested.
    pub(crate) is_deleting: bool,
}

impl CursorState {
    pub(crate) fn new(acks: AckModel) -> Self {
        Self { written: acks.clone(), acks, ..Self::default() }
    }

    /// Returns the state of a cursor that was loaded from the store.
    pub(crate) fn loaded(acks: AckModel) -> Self {
        Self { is_created: true, ..Self::new(acks) }
    }

    /// Returns the first offset that must not be trimmed.
    pub(crate) fn needed(&self) -> i64 {
        self.acks.first_unacked.min(self.persisted_reset.unwrap_or(i64::MAX))
    }

    /// Checks and records a persisted state. It must lie between the previous one and the state in memory, or
    /// be the target of a reset.
    pub(crate) fn write(&mut self, persisted: &AckModel, has_size_limit: bool) {
        let matches_reset = |&(first, last): &(i64, i64)| {
            persisted.has_only_mark() && (first..=last).contains(&persisted.first_unacked)
        };
        let is_reset = self.pending_reset.as_ref().is_some_and(matches_reset);
        let previous = self.written_before_late_reset.as_ref().unwrap_or(&self.written);
        let is_monotonic =
            if has_size_limit { persisted.contains_mark(previous) } else { persisted.contains(previous) };
        let was_in_memory = self.acks.contains(persisted) && is_monotonic;
        let is_late = self.failed_resets.iter().any(matches_reset);
        assert!(
            is_reset || was_in_memory || is_late,
            "the cursor never had the persisted state {persisted:?}: {self:?}"
        );
        if is_reset {
            self.persisted_reset = Some(persisted.first_unacked);
        }

        if was_in_memory {
            let before = std::mem::replace(&mut self.written, persisted.clone());
            if is_late {
                // The write that corrects a failed reset has the state of when it started, which can be older.
                self.written_before_late_reset.get_or_insert(before);
            } else {
                self.written_before_late_reset = None;
                self.failed_resets.clear();
            }
        }
    }

    /// Completes the pending reset. Returns the new first unacknowledged offset if it succeeded.
    pub(crate) fn reset(&mut self, succeeded: bool) -> Option<i64> {
        let range = self.pending_reset.take().expect("a reset completed twice");
        let to = self.persisted_reset.take();
        if !succeeded {
            self.failed_resets.push(range);
            return None;
        }
        let to = to.expect("a reset succeeded without being persisted");
        self.acks.reset(to);
        self.written = self.acks.clone();
        self.written_before_late_reset = None;
        self.failed_resets.clear();
        Some(to)
    }
}
