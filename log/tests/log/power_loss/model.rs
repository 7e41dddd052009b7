//! A model of several logs, and random batches of changes to them.

use std::collections::VecDeque;

use folio_log::storage::Seed;
use folio_log::{Log, WriteBatch};

use crate::support::contents;

pub(super) const LOGS: usize = 3;

#[derive(Clone, Default, PartialEq)]
pub(super) struct LogModel {
    pub(super) first: u64,
    pub(super) entries: VecDeque<String>,
    value: String,
}

pub(super) type Model = [LogModel; LOGS];

enum Change {
    Append { index: Option<u64>, entries: Vec<String> },
    TruncateFront(u64),
    TruncateBack(u64),
    SetValue(String),
    Delete,
}

pub(super) struct Batch {
    /// Each with the number of its log.
    changes: Vec<(usize, Change)>,
    pub(super) skips_sync: bool,
}

pub(super) fn pick(seed: &mut Seed, count: usize) -> usize {
    usize::try_from(seed.below(count as u64)).unwrap()
}

impl LogModel {
    pub(super) fn of(log: &Log) -> Self {
        let value = String::from_utf8(log.value().into()).unwrap();
        Self { first: log.indexes().start, entries: contents(log).into(), value }
    }

    pub(super) fn end(&self) -> u64 {
        self.first + self.entries.len() as u64
    }

    fn count_before(&self, index: u64) -> usize {
        usize::try_from(index.clamp(self.first, self.end()) - self.first).unwrap()
    }

    /// Returns `false` if the log must refuse `change`.
    fn apply(&mut self, change: &Change) -> bool {
        match change {
            Change::Append { index: Some(index), .. } if *index != self.end() => return false,
            Change::TruncateBack(index) if *index < self.first => return false,

            Change::Append { entries, .. } => self.entries.extend(entries.iter().cloned()),
            Change::TruncateFront(index) => {
                self.entries.drain(..self.count_before(*index));
                self.first = self.first.max(*index);
            }
            Change::TruncateBack(index) => self.entries.truncate(self.count_before(*index)),
            Change::SetValue(value) => self.value.clone_from(value),
            Change::Delete => *self = Self::default(),
        }
        true
    }

    /// Draws a change. A slow log has small entries and is rarely truncated, so compaction must move it.
    fn draw_change(&self, is_slow: bool, seed: &mut Seed) -> Change {
        let length = self.entries.len() as u64;
        let max_bytes = if is_slow { 30 } else { 1_500 };
        let text = |seed: &mut Seed| format!("{:08x}", seed.below(1 << 32)).repeat(pick(seed, max_bytes / 8));

        match if is_slow && seed.happens(800) { 0 } else { seed.below(100) } {
            0..62 => Change::Append {
                index: seed.happens(500).then(|| self.end()),
                entries: (0..seed.below(if is_slow { 3 } else { 6 })).map(|_| text(seed)).collect(),
            },
            62..74 => Change::TruncateFront(self.first + seed.below(length / 3 + 1)),
            74..76 => Change::TruncateFront(self.end() + seed.below(3)),
            76..86 => Change::TruncateBack(self.end().saturating_sub(seed.below(8))),
            86..88 => Change::TruncateBack(self.first + seed.below(length + 1)),
            88..99 => Change::SetValue(text(seed)),
            _ => Change::Delete,
        }
    }
}

impl Batch {
    pub(super) fn draw(model: &Model, seed: &mut Seed) -> Self {
        let mut model = model.clone();
        let mut changes = Vec::new();
        for _ in 0..=seed.below(4) {
            let number = pick(seed, LOGS);
            let change = model[number].draw_change(number == 0, seed);
            model[number].apply(&change);
            changes.push((number, change));
        }
        Self { changes, skips_sync: false }
    }

    /// Returns the state after the batch, or `None` if it must be refused.
    pub(super) fn applied_to(&self, model: &Model) -> Option<Model> {
        let mut next = model.clone();
        self.changes.iter().all(|(number, change)| next[*number].apply(change)).then_some(next)
    }

    /// Returns the number of the log of each append.
    pub(super) fn appended_logs(&self) -> impl Iterator<Item = usize> {
        let appends = self.changes.iter().filter(|(_, change)| matches!(change, Change::Append { .. }));
        appends.map(|(number, _)| *number)
    }

    pub(super) fn only_removes(&self) -> bool {
        !self.changes.iter().any(|(_, change)| matches!(change, Change::Append { .. } | Change::SetValue(_)))
    }

    pub(super) fn prepare(&self, logs: &[Log]) -> WriteBatch {
        let mut batch = WriteBatch::new();
        if self.skips_sync {
            batch.without_sync();
        }
        for (number, change) in &self.changes {
            let log = &logs[*number];
            match change {
                Change::Append { index: None, entries } => batch.append_all(log, entries),
                Change::Append { index: Some(index), entries } => batch.append_at(log, *index, entries),
                Change::TruncateFront(index) => batch.truncate_front(log, *index),
                Change::TruncateBack(index) => batch.truncate_back(log, *index),
                Change::SetValue(value) => batch.set_value(log, value),
                Change::Delete => batch.delete(log),
            };
        }
        batch
    }
}
