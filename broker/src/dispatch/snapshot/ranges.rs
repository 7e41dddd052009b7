//! A set of positions as disjoint ranges, and its text form.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::ops::Range;

use folio_ledger::Position;

/// Maps the first position of each range to its last one. A range can span ledgers.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Ranges(BTreeMap<Position, Position>);

impl Ranges {
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn contains(&self, position: Position) -> bool {
        self.0.range(..=position).next_back().is_some_and(|(_, last)| position <= *last)
    }

    /// Adds `position`, and joins it with each neighbouring range if `can_bridge` the gap to that range.
    pub(super) fn insert(&mut self, position: Position, can_bridge: impl Fn(Range<Position>) -> bool) {
        if self.contains(position) {
            return;
        }
        let can_join = |gap: Range<Position>| gap.is_empty() || can_bridge(gap);

        let first = match self.0.range(..position).next_back() {
            Some((first, last)) if can_join(last.next()..position) => *first,
            _ => position,
        };
        let last = match self.0.range(position..).next() {
            Some((&next, &last)) if can_join(position.next()..next) => {
                self.0.remove(&next);
                last
            }
            _ => position,
        };
        self.0.insert(first, last);
    }

    /// Removes the ranges that end before `position`, and returns their last position.
    pub(super) fn remove_before(&mut self, position: Position) -> Option<Position> {
        let mut last = None;
        while let Some(first) = self.0.first_entry().filter(|first| *first.get() < position) {
            last = Some(first.remove());
        }
        last
    }

    /// Returns the text of the ranges that fit into `max_bytes`, and the start of the first range that does not.
    ///
    /// A range is `FIRST+LAST`, or `FIRST` if it has one entry. A position is `LEDGER:ENTRY`, or only the distance from
    /// the previous position if that is in the same ledger.
    pub(super) fn encode(&self, max_bytes: usize) -> (String, Option<Position>) {
        let mut text = String::new();
        let mut previous: Option<Position> = None;
        let mut push = |text: &mut String, separator: char, position: Position| {
            let _infallible = match previous.replace(position) {
                Some(previous) if previous.ledger == position.ledger => {
                    write!(text, "{separator}{}", position.entry - previous.entry)
                }
                _ => write!(text, "{separator}{position}"),
            };
        };

        for (&first, &last) in &self.0 {
            let length = text.len();
            push(&mut text, ' ', first);
            if last > first {
                push(&mut text, '+', last);
            }
            if text.len() > max_bytes {
                text.truncate(length);
                return (text, Some(first));
            }
        }
        (text, None)
    }

    /// Parses what [`encode`](Self::encode) returns.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let mut previous: Option<Position> = None;
        let mut parse_position = |text: &str| {
            let position = if text.contains(':') {
                text.parse().ok()?
            } else {
                Position { entry: previous?.entry.checked_add(text.parse().ok()?)?, ..previous? }
            };
            let is_ascending = previous.replace(position) < Some(position);
            (is_ascending && position.entry >= 0).then_some(position)
        };

        let mut ranges = BTreeMap::new();
        for item in text.split_whitespace() {
            let mut bounds = item.splitn(2, '+');
            let first = parse_position(bounds.next()?)?;
            let last = bounds.next().map_or(Some(first), &mut parse_position)?;
            ranges.insert(first, last);
        }
        Some(Self(ranges))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_form_is_stable() {
        let at = |ledger, entry| Position { ledger, entry };
        let ranges = Ranges([(at(1, 4), at(1, 4)), (at(1, 6), at(1, 9)), (at(1, 20), at(3, 0))].into());

        assert_eq!(ranges.encode(100), (" 1:4 2+3 11+3:0".to_owned(), None));
        assert_eq!(ranges.encode(10), (" 1:4 2+3".to_owned(), Some(at(1, 20))));
        assert_eq!(Ranges::parse(" 1:4 2+3 11+3:0"), Some(ranges));
        assert_eq!(["2", "1:4 0", "1:4+", "2:0+1:0"].map(Ranges::parse), [None, None, None, None]);
    }
}
