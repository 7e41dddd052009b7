//! The messages that one transaction holds in a subscription, and their text form.

use std::collections::BTreeMap;
use std::fmt;

use folio_ledger::Position;

use crate::util::mask;

/// The largest number of removed entries that a run spans between two held ones. A commit visits each of them.
const MAX_GAP: i64 = 256;

/// Some messages of a batch entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Indexes {
    pub(crate) batch_size: u32,
    pub(crate) mask: Vec<u64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Hold {
    /// All entries before this position are held, as are the `batches` of its own entry.
    pub(super) before: Option<Position>,
    /// The first position and the last entry ID of each run of entries that are held whole.
    pub(super) runs: BTreeMap<Position, i64>,
    pub(super) batches: BTreeMap<Position, Indexes>,
    /// Whether a consumer that is not compacted is known to have added to the hold. This is not stored.
    pub(super) is_from_log: bool,
}

impl Hold {
    /// Returns the hold that stands for a damaged one. It holds everything, because any message may be held.
    pub(super) fn damaged() -> Self {
        Self { before: Some(Position::LATEST), ..Self::default() }
    }

    pub(super) fn is_damaged(&self) -> bool {
        self.before == Some(Position::LATEST)
    }

    /// Returns the first position of the run that has `position`.
    fn run_of(&self, position: Position) -> Option<Position> {
        let (first, last) = self.runs.range(..=position).next_back()?;
        (first.ledger == position.ledger && position.entry <= *last).then_some(*first)
    }

    /// Returns `true` if the entry at `position` is held individually and whole.
    pub(super) fn has_entry(&self, position: Position) -> bool {
        self.run_of(position).is_some()
    }

    /// Returns `true` if the whole entry at `position` is held, individually or cumulatively.
    pub(super) fn covers(&self, position: Position) -> bool {
        self.before.is_some_and(|before| position < before) || self.has_entry(position)
    }

    pub(super) fn add_entry(&mut self, position: Position) {
        if !self.has_entry(position) {
            let first = self.run_of(Position { entry: position.entry - 1, ..position }).unwrap_or(position);
            let last = self.runs.remove(&position.next()).unwrap_or(position.entry);
            self.runs.insert(first, last);
        }
    }

    /// Joins the run that starts at `position` with the previous run, if each entry between them `is_removed`.
    ///
    /// Consecutive values of a snapshot are rarely consecutive entries, and would each need a run of their own.
    pub(super) fn bridge_gap(&mut self, position: Position, is_removed: impl Fn(Position) -> bool) {
        let Some(&last) = self.runs.get(&position) else { return };
        let Some((&previous, &previous_last)) = self.runs.range(..position).next_back() else { return };
        let mut gap = previous_last.saturating_add(1)..position.entry;

        let is_near = previous.ledger == position.ledger && gap.end.saturating_sub(gap.start) <= MAX_GAP;
        if is_near && gap.all(|entry| is_removed(Position { entry, ..position })) {
            self.runs.remove(&position);
            self.runs.insert(previous, last);
        }
    }

    /// Returns what is held individually of the entries at `positions`.
    pub(super) fn part(&self, positions: impl Iterator<Item = Position>) -> Self {
        let mut part = Self::default();
        for position in positions {
            if self.has_entry(position) {
                part.add_entry(position);
            } else if let Some(held) = self.batches.get(&position) {
                part.batches.insert(position, held.clone());
            }
        }
        part
    }

    /// Adds a [`part`](Self::part) of the same hold, which may be older or newer.
    pub(super) fn merge(&mut self, part: &Self) {
        for (&position, held) in &part.batches {
            if !self.has_entry(position) {
                self.add_indexes(position, held.batch_size, &held.mask);
            }
        }
        for position in part.entries() {
            self.batches.remove(&position);
            self.add_entry(position);
        }
    }

    /// Returns the entries that are held individually and whole.
    pub(super) fn entries(&self) -> impl Iterator<Item = Position> {
        self.runs
            .iter()
            .flat_map(|(first, last)| (first.entry..=*last).map(|entry| Position { entry, ..*first }))
    }

    /// Returns the first and the last entry of which anything is held individually.
    pub(super) fn bounds(&self) -> Option<(Position, Position)> {
        let first = self.runs.keys().next().into_iter().chain(self.batches.keys().next()).min()?;
        let last_run = self.runs.last_key_value().map(|(first, last)| Position { entry: *last, ..*first });
        Some((*first, last_run.max(self.batches.keys().next_back().copied())?))
    }

    /// Parses what `Display` writes.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let mut hold = Self::default();
        let mut ledger = None;
        for item in text.split_whitespace() {
            if let Some(before) = item.strip_prefix('<') {
                hold.before = Some(before.parse().ok()?);
            } else if let Some(id) = item.strip_suffix(':') {
                ledger = Some(id.parse().ok()?);
            } else if let Some((entry, indexes)) = item.split_once('/') {
                let (batch_size, words) = indexes.split_once('.')?;
                let batch_size = batch_size.parse().ok()?;
                let mask = mask::parse(words)
                    .filter(|mask| mask::last(mask).is_some_and(|last| last < batch_size))?;
                let position = Position { ledger: ledger?, entry: entry.parse().ok()? };
                hold.batches.insert(position, Indexes { batch_size, mask });
            } else {
                let (first, last) = item.split_once('-').unwrap_or((item, item));
                let first = Position { ledger: ledger?, entry: first.parse().ok()? };
                let last = last.parse().ok().filter(|last| *last >= first.entry)?;
                hold.runs.insert(first, last);
            }
        }
        Some(hold)
    }
}

/// Writes `<POSITION` for a cumulative hold. After `LEDGER:` follow its entries, each as `ENTRY`, `FIRST-LAST`, or
/// `ENTRY/SIZE.WORD.WORD` for a batch.
impl fmt::Display for Hold {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(before) = self.before {
            write!(f, "<{before}")?;
        }
        let mut ledger = None;
        let mut start = |f: &mut fmt::Formatter<'_>, position: &Position| {
            if ledger.replace(position.ledger) != Some(position.ledger) {
                write!(f, " {}:", position.ledger)?;
            }
            write!(f, " {}", position.entry)
        };
        for (first, last) in &self.runs {
            start(f, first)?;
            if *last > first.entry {
                write!(f, "-{last}")?;
            }
        }
        for (position, Indexes { batch_size, mask }) in &self.batches {
            start(f, position)?;
            write!(f, "/{batch_size}.{}", mask::Hex(mask))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adjacent_entries_merge_and_survive_encoding() {
        let at = |ledger, entry| Position { ledger, entry };
        let mut hold = Hold { before: Some(at(1, 2)), ..Hold::default() };
        for position in [at(3, 2), at(3, 0), at(4, 3), at(3, 1), at(3, 1), at(3, 7)] {
            hold.add_entry(position);
        }
        hold.batches.insert(at(3, 5), Indexes { batch_size: 70, mask: vec![10, 1] });
        assert_eq!(hold.to_string(), "<1:2 3: 0-2 7 4: 3 3: 5/70.a.1");
        assert_eq!(Hold::parse(&hold.to_string()).as_ref(), Some(&hold));
        assert_eq!(hold.entries().collect::<Vec<_>>(), [at(3, 0), at(3, 1), at(3, 2), at(3, 7), at(4, 3)]);
        assert_eq!(
            [at(1, 1), at(1, 2), at(3, 3), at(4, 2)].map(|at| hold.covers(at)),
            [true, false, false, false]
        );
        for damaged in ["7", "3: 5-4", "3: 5/2", "3: 5/2.4", "3: 5/2.0", "<3"] {
            assert_eq!(Hold::parse(damaged), None, "{damaged}");
        }
    }
}
