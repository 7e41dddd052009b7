//! The state that a log will have once its queued changes are stored.

use std::collections::VecDeque;
use std::ops::Range;

use super::contents::Contents;
use super::error::LogError;
use super::format::to_usize;
use super::operation::{Kind, Operation};
use super::read::LogEntry;

/// The number of appends for which an idle log retains space.
const IDLE_CAPACITY: usize = 4;

/// The entries before the first queued append are stored, and no queued change removes them.
#[derive(Default)]
pub(crate) struct Unsynced {
    pub(crate) indexes: Range<u64>,
    /// The queued appends that still have entries, in order.
    appends: VecDeque<QueuedAppend>,
    /// The error of a queued append that is planned to fail, and so fails those after it.
    pub(crate) append_error: Option<Box<LogError>>,
}

struct QueuedAppend {
    /// The position of its change in the queue.
    ticket: u64,
    operation: Operation,
    /// The index after its last entry that is not truncated.
    end: u64,
}

impl Unsynced {
    /// Returns the state of a log without queued changes.
    pub(crate) fn new(contents: &Contents) -> Self {
        Self { indexes: contents.indexes.clone(), appends: VecDeque::new(), append_error: None }
    }

    pub(crate) fn apply(&mut self, operation: &Operation, ticket: u64) {
        self.indexes = operation.indexes_after(&self.indexes);
        let end = self.indexes.end;

        if operation.kind == Kind::Append {
            self.appends.push_back(QueuedAppend { ticket, operation: operation.clone(), end });
        } else if self.indexes.is_empty() {
            self.appends.clear();
        } else {
            self.appends.truncate(self.appends.partition_point(|append| append.operation.index < end));
            if let Some(last) = self.appends.back_mut() {
                last.end = end;
            }
        }
    }

    /// Forgets the appends up to `ticket`, which are stored.
    pub(crate) fn retire(&mut self, ticket: u64) {
        self.appends.drain(..self.appends.partition_point(|append| append.ticket <= ticket));
        if self.appends.is_empty() {
            self.appends.shrink_to(IDLE_CAPACITY);
        }
    }

    /// Returns the index from which the entries are only in queued appends.
    pub(crate) fn first_queued(&self) -> u64 {
        self.appends.front().map_or(self.indexes.end, |first| first.operation.index)
    }

    /// Returns the queued entries in `range`.
    pub(crate) fn entries(&self, range: Range<u64>) -> impl Iterator<Item = LogEntry> {
        let first = self.appends.partition_point(|append| append.end <= range.start);
        let entries = self.appends.range(first..).flat_map(move |QueuedAppend { operation, end, .. }| {
            let start = operation.index.max(range.start);
            (start..*end).zip(operation.payloads.slices(to_usize(start - operation.index)))
        });

        entries
            .take_while(move |(index, _)| *index < range.end)
            .map(|(index, payload)| LogEntry { index, payload })
    }
}
