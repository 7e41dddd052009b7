//! Random acknowledgements (cumulative, individual and by batch index), skips and property changes.

use std::rc::Rc;

use folio_ledger::{CursorError, Position, Properties};

use super::run::Run;

/// The number of messages in an entry that is acknowledged by batch index.
const MESSAGES: u32 = 70;

fn properties(value: u64) -> Properties {
    Properties::from([("value".to_owned(), value.to_string())])
}

fn words(unacked: u128) -> Vec<u64> {
    unacked.to_le_bytes().chunks(8).map(|word| u64::from_le_bytes(word.try_into().unwrap())).collect()
}

impl Run {
    /// Returns the value of a cursor change, or the position that it did not find. Returns `None` if the
    /// change was rejected, after checking that the rejection is expected.
    fn check_change<T>(
        &mut self,
        cursor: usize,
        result: Result<T, CursorError>,
    ) -> Option<Result<T, Position>> {
        let reader = &self.model.readers[&cursor];
        let cursor_state = reader.cursor_state.borrow();
        let is_expected = match result {
            Ok(done) => {
                assert!(
                    cursor_state.pending_reset.is_none(),
                    "cursor {cursor} accepted a change during a reset"
                );
                return Some(Ok(done));
            }
            Err(CursorError::NoSuchEntry(position)) => return Some(Err(position)),
            Err(CursorError::Resetting) => cursor_state.pending_reset.is_some(),
            Err(CursorError::Deleted) => cursor_state.is_deleting,
            Err(CursorError::Ledger(ref error)) => self.model.is_expected(reader.handle, error),
            Err(_) => false,
        };
        assert!(
            is_expected && reader.name.is_some(),
            "cursor {cursor} rejected a change: {:?}",
            result.err()
        );
        self.counts.add("cursor changes rejected");
        None
    }

    /// Applies a random kind of acknowledgement or property change, and checks its result.
    pub(crate) fn random_ack(&mut self, cursor: usize) {
        let reader = &self.model.readers[&cursor];
        let (handle, cursor_state) = (reader.handle, Rc::clone(&reader.cursor_state));
        let from = (cursor_state.borrow().acks.first_unacked() - 1).max(0);
        let (confirmed, last) = (self.confirmed(handle), self.ledgers[&handle].last_confirmed());
        let name = self.model.handles[handle].name;
        let choice = self.seed.below(100);
        match choice {
            0..40 => {
                let is_read = self.seed.happens(700);
                let to = if is_read {
                    self.cursors[&cursor].position()
                } else {
                    self.random_position(handle, from)
                };
                self.next_value += 1;
                let value = (choice < 8).then_some(self.next_value);
                let result = match value {
                    Some(value) => self.cursors[&cursor].mark_delete_with(to, properties(value)),
                    None => self.cursors[&cursor].mark_delete(to),
                };
                let Some(result) = self.check_change(cursor, result) else { return };
                self.counts.add("mark deletes");
                let Ok(count) = result else {
                    let is_beyond =
                        to.ledger > last.ledger || to > last.next() || cursor_state.borrow().is_deleting;
                    return assert!(is_beyond, "cursor {cursor}: {to} is not beyond {last}");
                };
                let end = self.model.logs[name].offsets.offset_of(to);
                assert!(end <= confirmed, "cursor {cursor} deletes up to {to}, beyond {last}");
                let acks = &mut cursor_state.borrow_mut().acks;
                // The cursor may treat a trimmed position as before its mark, whatever its offset.
                let log = &self.model.logs[name];
                let is_trimmed = end < log.first().max(log.trimmed_end) || self.model.may_be_fenced(handle);
                if let Some(value) = value {
                    let is_set = self.cursors[&cursor].mark_properties() == properties(value).into();
                    assert!(
                        is_set == (end >= acks.first_unacked()) || is_trimmed,
                        "cursor {cursor} deletes up to {to} with properties: {is_set}, {end}, {acks:?}"
                    );
                    acks.values.1 = if is_set { value } else { acks.values.1 };
                }
                assert_eq!(count, acks.ack_before(end), "cursor {cursor} deletes up to {to}");
            }
            40..80 => {
                let count = if self.seed.happens(700) { 1 } else { 1 + self.below(4) };
                let mut positions: Vec<_> = (0..count).map(|_| self.random_position(handle, from)).collect();
                if self.seed.happens(300) {
                    // Add a run of consecutive positions.
                    let run = std::iter::successors(positions.last().copied(), |last| Some(last.next()));
                    positions.extend(run.skip(1).take(self.below(6)));
                }
                let result = self.cursors[&cursor].delete(&positions);
                let Some(result) = self.check_change(cursor, result) else { return };
                self.counts.add("deletes");
                let log = &self.model.logs[name];
                let find = |&position| log.offsets.find(position).filter(|&entry| entry < confirmed);
                match result {
                    Ok(count) => {
                        let is_known = |at| find(at).is_some() || at.ledger < 0 || log.is_trimmed(*at);
                        assert!(positions.iter().all(is_known), "one of {positions:?} does not exist");
                        let acks = &mut cursor_state.borrow_mut().acks;
                        let expected: u64 =
                            positions.iter().filter_map(find).map(|entry| acks.ack(entry)).sum();
                        assert_eq!(count, expected, "cursor {cursor} deletes {positions:?}");
                    }
                    Err(at) => assert!(positions.contains(&at) && find(&at).is_none(), "{at} exists"),
                }
            }
            80..90 => self.ack_batch_indexes(cursor, from, confirmed),
            90..94 => {
                let to_skip = self.seed.below(6);
                let result = self.cursors[&cursor].skip(to_skip);
                let Some(Ok(count)) = self.check_change(cursor, result) else { return };
                self.counts.add("skips");
                let acks = &mut cursor_state.borrow_mut().acks;
                let expected = (0..to_skip).filter(|_| {
                    let next = acks.first_unacked();
                    next < confirmed && acks.ack(next) == 1
                });
                assert_eq!(count, expected.count() as u64, "cursor {cursor} skips {to_skip}");
            }
            94..98 => {
                let result = self.cursors[&cursor].clear_backlog();
                let Some(Ok(count)) = self.check_change(cursor, result) else { return };
                self.counts.add("backlogs cleared");
                assert_eq!(count, cursor_state.borrow_mut().acks.ack_before(confirmed));
            }
            _ => {
                self.next_value += 1;
                let result = self.cursors[&cursor].set_properties(properties(self.next_value));
                let Some(Ok(())) = self.check_change(cursor, result) else { return };
                self.counts.add("cursor properties set");
                cursor_state.borrow_mut().acks.values.0 = self.next_value;
            }
        }
    }

    /// Acknowledges random batch indexes of one entry.
    fn ack_batch_indexes(&mut self, cursor: usize, from: i64, confirmed: i64) {
        let reader = &self.model.readers[&cursor];
        let (handle, cursor_state) = (reader.handle, Rc::clone(&reader.cursor_state));
        let position = self.random_position(handle, from);
        let drawn = u128::from(self.seed.draw()) << 64 | u128::from(self.seed.draw());
        let unacked = if self.seed.happens(200) { 0 } else { drawn & ((1 << MESSAGES) - 1) };
        let result = self.cursors[&cursor].delete_batch_indexes(position, &words(unacked));
        let Some(result) = self.check_change(cursor, result) else { return };
        self.counts.add("batch index deletes");
        let log = &self.model.logs[self.model.handles[handle].name];
        let entry = log.offsets.find(position).filter(|&entry| entry < confirmed);
        let Ok(is_deleted) = result else { return assert_eq!(entry, None, "{position} exists") };
        let acks = &mut cursor_state.borrow_mut().acks;
        let expected = entry.is_some_and(|entry| acks.ack_batch_indexes(entry, unacked));
        assert_eq!(is_deleted, expected, "cursor {cursor} acknowledges batch indexes of {position}");
        let actual = self.cursors[&cursor].ack_set(position).map(|mut unacked| {
            unacked.resize(2, 0);
            u128::from(unacked[1]) << 64 | u128::from(unacked[0])
        });
        assert_eq!(actual, entry.and_then(|entry| acks.ack_set(entry)), "the ack set of {position}");
    }
}
