//! What readers are done with, one way or another.

use std::rc::Rc;

use folio_ledger::{CursorError, Position, Properties};

use super::run::Run;

/// How many messages an entry has of which some are deleted.
const MESSAGES: u32 = 70;

fn properties(value: u64) -> Properties {
    Properties::from([("value".to_owned(), value.to_string())])
}

fn words(left: u128) -> Vec<u64> {
    left.to_le_bytes().chunks(8).map(|word| u64::from_le_bytes(word.try_into().unwrap())).collect()
}

impl Run {
    /// What a cursor says that it did, unless it rightly refused; or which position it did not find.
    fn changed<T>(&mut self, cursor: usize, result: Result<T, CursorError>) -> Option<Result<T, Position>> {
        let reader = &self.model.readers[&cursor];
        let marks = reader.marks.borrow();
        let is_excused = match result {
            Ok(done) => {
                assert!(marks.resetting.is_none(), "cursor {cursor} is changed while it is reset");
                return Some(Ok(done));
            }
            Err(CursorError::NoSuchEntry(position)) => return Some(Err(position)),
            Err(CursorError::Resetting) => marks.resetting.is_some(),
            Err(CursorError::Deleted) => marks.is_going,
            Err(CursorError::Ledger(ref error)) => self.model.is_excused(reader.handle, error),
            Err(_) => false,
        };
        assert!(is_excused && reader.name.is_some(), "cursor {cursor} refuses: {:?}", result.err());
        self.counts.add("changes refused");
        None
    }

    /// Deletes something, one way or another.
    pub(crate) fn delete_some(&mut self, cursor: usize) {
        let reader = &self.model.readers[&cursor];
        let (handle, marks) = (reader.handle, Rc::clone(&reader.marks));
        let near = (marks.borrow().now.first_left() - 1).max(0);
        let (confirmed, last) = (self.confirmed(handle), self.ledgers[&handle].last_confirmed());
        let name = self.model.handles[handle].name;
        let dice = self.seed.below(100);
        match dice {
            0..40 => {
                let is_read = self.seed.happens(700);
                let to =
                    if is_read { self.cursors[&cursor].position() } else { self.some_position(handle, near) };
                self.next_value += 1;
                let value = (dice < 8).then_some(self.next_value);
                let result = match value {
                    Some(value) => self.cursors[&cursor].mark_delete_with(to, properties(value)),
                    None => self.cursors[&cursor].mark_delete(to),
                };
                let Some(result) = self.changed(cursor, result) else { return };
                self.counts.add("mark deletes");
                let Ok(count) = result else {
                    let is_beyond = to.ledger > last.ledger || to > last.next() || marks.borrow().is_going;
                    return assert!(is_beyond, "cursor {cursor}: {to} is not beyond {last}");
                };
                let end = self.model.logs[name].numbers.of(to);
                assert!(end <= confirmed, "cursor {cursor} deletes up to {to}, beyond {last}");
                let deleted = &mut marks.borrow_mut().now;
                // What is gone is behind every mark, as far as is known there.
                let is_gone = end < self.model.logs[name].first() || self.model.may_be_fenced(handle);
                if let Some(value) = value {
                    let now = self.cursors[&cursor].mark_properties() == properties(value).into();
                    assert!(
                        now == (end >= deleted.first_left()) || is_gone,
                        "cursor {cursor} deletes up to {to} with properties: {now}, {end}, {deleted:?}"
                    );
                    deleted.values.1 = if now { value } else { deleted.values.1 };
                }
                assert_eq!(count, deleted.delete_before(end), "cursor {cursor} deletes up to {to}");
            }
            40..80 => {
                let count = if self.seed.happens(700) { 1 } else { 1 + self.below(4) };
                let mut positions: Vec<_> = (0..count).map(|_| self.some_position(handle, near)).collect();
                if self.seed.happens(300) {
                    // Some that follow each other.
                    let follow = std::iter::successors(positions.last().copied(), |last| Some(last.next()));
                    positions.extend(follow.skip(1).take(self.below(6)));
                }
                let result = self.cursors[&cursor].delete(&positions);
                let Some(result) = self.changed(cursor, result) else { return };
                self.counts.add("deletes");
                let log = &self.model.logs[name];
                let find = |&position| log.numbers.find(position).filter(|&entry| entry < confirmed);
                match result {
                    Ok(count) => {
                        let is_known = |at| find(at).is_some() || at.ledger < 0 || log.is_gone(*at);
                        assert!(positions.iter().all(is_known), "there is none at one of {positions:?}");
                        let deleted = &mut marks.borrow_mut().now;
                        let expected: u64 =
                            positions.iter().filter_map(find).map(|entry| deleted.delete(entry)).sum();
                        assert_eq!(count, expected, "cursor {cursor} deletes {positions:?}");
                    }
                    Err(at) => assert!(positions.contains(&at) && find(&at).is_none(), "{at} is there"),
                }
            }
            80..90 => self.delete_part(cursor, near, confirmed),
            90..94 => {
                let most = self.seed.below(6);
                let result = self.cursors[&cursor].skip(most);
                let Some(Ok(count)) = self.changed(cursor, result) else { return };
                self.counts.add("skips");
                let deleted = &mut marks.borrow_mut().now;
                let expected = (0..most).filter(|_| {
                    let next = deleted.first_left();
                    next < confirmed && deleted.delete(next) == 1
                });
                assert_eq!(count, expected.count() as u64, "cursor {cursor} skips {most}");
            }
            94..98 => {
                let result = self.cursors[&cursor].clear_backlog();
                let Some(Ok(count)) = self.changed(cursor, result) else { return };
                self.counts.add("backlogs cleared");
                assert_eq!(count, marks.borrow_mut().now.delete_before(confirmed));
            }
            _ => {
                self.next_value += 1;
                let result = self.cursors[&cursor].set_properties(properties(self.next_value));
                let Some(Ok(())) = self.changed(cursor, result) else { return };
                self.counts.add("properties of cursors");
                marks.borrow_mut().now.values.0 = self.next_value;
            }
        }
    }

    /// Deletes some messages of an entry.
    fn delete_part(&mut self, cursor: usize, near: i64, confirmed: i64) {
        let reader = &self.model.readers[&cursor];
        let (handle, marks) = (reader.handle, Rc::clone(&reader.marks));
        let position = self.some_position(handle, near);
        let drawn = u128::from(self.seed.draw()) << 64 | u128::from(self.seed.draw());
        let left = if self.seed.happens(200) { 0 } else { drawn & ((1 << MESSAGES) - 1) };
        let result = self.cursors[&cursor].delete_batch_indexes(position, &words(left));
        let Some(result) = self.changed(cursor, result) else { return };
        self.counts.add("deletes in part");
        let log = &self.model.logs[self.model.handles[handle].name];
        let entry = log.numbers.find(position).filter(|&entry| entry < confirmed);
        let Ok(is_deleted) = result else { return assert_eq!(entry, None, "{position} is there") };
        let deleted = &mut marks.borrow_mut().now;
        let expected = entry.is_some_and(|entry| deleted.delete_part(entry, left));
        assert_eq!(is_deleted, expected, "cursor {cursor} deletes a part of {position}");
        let now = self.cursors[&cursor].ack_set(position).map(|mut left| {
            left.resize(2, 0);
            u128::from(left[1]) << 64 | u128::from(left[0])
        });
        assert_eq!(now, entry.and_then(|entry| deleted.left_of(entry)), "what is left of {position}");
    }
}
