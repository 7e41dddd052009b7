//! Random operations on cursors: open, read, wait, seek, replay, reset, flush, close and delete.

use std::cell::RefCell;
use std::rc::Rc;

use folio_ledger::{CursorOptions, ManagedCursor, Position, ReadBounds, Wait};

use super::ack_model::{AckModel, CursorState};
use super::durable_model::start_range;
use super::event::Event;
use super::reader_model::Reader;
use super::run::Run;
use super::{CURSORS, cursor_name};

impl Run {
    /// Returns the offset after the last confirmed entry.
    pub(crate) fn confirmed(&self, handle: usize) -> i64 {
        let log = &self.model.logs[self.model.handles[handle].name];
        log.offsets.offset_after(self.ledgers[&handle].last_confirmed())
    }

    /// Returns `EARLIEST`, `LATEST`, or a position from offset `from` to just past the last confirmed entry.
    pub(crate) fn random_position(&mut self, handle: usize, from: i64) -> Position {
        let confirmed = self.confirmed(handle);
        let from = from.max(self.model.logs[self.model.handles[handle].name].first()).min(confirmed);
        let chosen = from + i64::try_from(self.seed.below((confirmed - from + 2).cast_unsigned())).unwrap();
        let log = &self.model.logs[self.model.handles[handle].name];
        match self.seed.below(20) {
            0 => Position::EARLIEST,
            1 => Position::LATEST,
            _ => log.offsets.position_of(chosen),
        }
    }

    /// Adds an open cursor and its model to the run.
    pub(crate) fn register_cursor(&mut self, id: usize, cursor: ManagedCursor, reader: Reader) {
        if id.is_multiple_of(2) {
            cursor.keep_entries_in_flight();
        }
        self.cursors.insert(id, cursor);
        self.model.readers.insert(id, reader);
        self.counts.add("cursors");
    }

    pub(crate) fn next_cursor(&mut self) -> usize {
        self.next_cursor += 1;
        self.next_cursor
    }

    /// Opens a non-durable cursor and returns its ID.
    pub(crate) fn open_cursor(&mut self, handle: usize, first: Position) -> usize {
        let (id, events) = (self.next_cursor(), self.events.clone());
        let cursor =
            self.ledgers[&handle].cursor(first, move || events.push(Event::CursorNotified { cursor: id }));
        let (confirmed, handle_state) = (self.confirmed(handle), &self.model.handles[handle]);
        let log = &self.model.logs[handle_state.name];
        let (from, to) = start_range(log, handle_state, first, confirmed);
        let start = log.offsets.offset_of(cursor.position());
        assert!((from..=to).contains(&start), "cursor {id} begins at {start}, not between {from} and {to}");
        let cursor_state = Rc::new(RefCell::new(CursorState::new(AckModel::new(start))));
        self.register_cursor(id, cursor, Reader::new(handle, None, cursor_state));
        id
    }

    /// Opens a durable cursor.
    pub(crate) fn open_durable(&mut self, handle: usize, name: usize, options: CursorOptions) {
        let (id, events, open_events) = (self.next_cursor(), self.events.clone(), self.events.clone());
        let handle_state = &mut self.model.handles[handle];
        handle_state.pending_calls += 1;
        handle_state.opening[name] += 1;
        let last = self.ledgers[&handle].last_confirmed();
        let log = &self.model.logs[handle_state.name];
        let first = start_range(log, handle_state, options.first, log.offsets.offset_after(last));
        let done = move |result| {
            open_events.push(Event::CursorOpened { handle, name, cursor: id, first, result });
        };
        let listener = move || events.push(Event::CursorNotified { cursor: id });
        self.ledgers[&handle].open_cursor(cursor_name(name), options, listener).on_complete(done);
    }

    pub(crate) fn close_cursor(&mut self, cursor: usize) {
        if let Some(reader) = self.model.readers.remove(&cursor) {
            reader.cursor_state.borrow_mut().is_open = false;
        }
        self.cursors.remove(&cursor);
    }

    /// Closes the cursors of the handles that match `filter`.
    pub(crate) fn close_cursors(&mut self, filter: impl Fn(usize) -> bool) {
        let readers = self.model.readers.iter().filter(|(_, reader)| filter(reader.handle));
        let cursors: Vec<_> = readers.map(|(cursor, _)| *cursor).collect();
        for cursor in cursors {
            self.close_cursor(cursor);
        }
    }

    /// Starts a read within `bounds`. With `waits`, the read waits for entries if none are available.
    pub(crate) fn read(&mut self, cursor: usize, bounds: ReadBounds, waits: bool) {
        let handle = self.model.readers[&cursor].handle;
        let confirmed = self.confirmed(handle);
        let offsets = &self.model.logs[self.model.handles[handle].name].offsets;
        let last = bounds.max_position;
        let end = offsets.find(last).map_or_else(|| offsets.offset_of(last), |last| last + 1);
        let reader = self.model.readers.get_mut(&cursor).expect("the cursor is open");
        reader.read(confirmed, end, (bounds.max_entries, bounds.max_bytes), waits);
        let events = self.events.clone();
        let done = move |result| events.push(Event::Read { cursor, result });
        if waits {
            self.counts.add("reads that wait");
            self.cursors[&cursor].read_or_wait(bounds, Vec::new(), done);
        } else {
            self.counts.add("reads");
            self.cursors[&cursor].read(bounds, Vec::new(), done);
        }
    }

    fn random_read(&mut self, cursor: usize, waits: bool) {
        let mut bounds = ReadBounds::from(1 + self.below(12));
        if self.seed.happens(100) {
            bounds.max_bytes = self.seed.below(200);
        }
        if !waits && self.seed.happens(100) {
            let reader = &self.model.readers[&cursor];
            let (handle, first) = (reader.handle, reader.cursor_state.borrow().acks.first_unacked());
            bounds.max_position = self.random_position(handle, first);
        }
        self.read(cursor, bounds, waits);
    }

    pub(crate) fn operate_on_cursor(&mut self) {
        if self.held.len() > 5 || self.seed.happens(100) {
            self.held.pop_front();
        }
        let open: Vec<_> = self.cursors.keys().copied().collect();
        if open.is_empty() || (open.len() < 6 && self.seed.happens(150)) {
            let Some(handle) = self.random_handle() else { return };
            let first = self.random_position(handle, 0);
            if self.seed.happens(1_000 - self.durable_rate) {
                self.open_cursor(handle, first);
            } else {
                let name = self.below(CURSORS);
                let create = self.seed.happens(900);
                self.open_durable(handle, name, CursorOptions { first, create, ..CursorOptions::default() });
            }
            return;
        }
        let cursor = open[self.below(open.len())];
        let reader = &self.model.readers[&cursor];
        let (handle, waits, is_reading) = (reader.handle, reader.waits, reader.reading.is_some());
        let choice = self.seed.below(1_000);
        if self.verbose {
            println!("cursor {cursor} does {choice}: {:?}", self.cursors[&cursor]);
        }
        match choice {
            0..400 if !is_reading => self.random_read(cursor, false),
            400..450 if !is_reading && !waits => self.random_read(cursor, true),
            450..520 if !is_reading && !waits => self.wait(cursor),
            520..530 => {
                self.cancel(cursor);
            }
            530..820 => self.random_ack(cursor),
            820..860 => self.seek(cursor),
            860..890 => self.replay(cursor),
            890..920 => self.reset(cursor),
            920..960 => self.persist(cursor, false),
            960..975 => self.delete_durable(handle),
            975..985 => self.persist(cursor, true),
            985..1_000 => self.close_cursor(cursor),
            _ => {}
        }
    }

    fn wait(&mut self, cursor: usize) {
        let wait = self.cursors[&cursor].wait();
        let confirmed = self.confirmed(self.model.readers[&cursor].handle);
        let reader = self.model.readers.get_mut(&cursor).expect("the cursor is open");
        reader.waits = wait == Wait::Waiting;
        if !reader.cursor_state.borrow().is_deleting {
            assert_eq!(wait == Wait::More, reader.has_more(confirmed), "cursor {cursor}: {wait:?}");
        }
        self.counts.add("waits");
    }

    /// Cancels a waiting read. Returns `true` if no read is in flight afterwards.
    fn cancel(&mut self, cursor: usize) -> bool {
        let is_cancelled = self.cursors[&cursor].cancel_read();
        let reader = self.model.readers.get_mut(&cursor).expect("the cursor is open");
        if is_cancelled {
            let read = reader.reading.take().expect("a read was in flight");
            assert!(read.waits, "cursor {cursor} cancelled a read that was not waiting");
            reader.may_be_woken = true;
            self.counts.add("reads cancelled");
        }
        reader.reading.is_none()
    }

    fn seek(&mut self, cursor: usize) {
        self.cancel(cursor);
        let handle = self.model.readers[&cursor].handle;
        let to = if self.seed.happens(300) { Position::EARLIEST } else { self.random_position(handle, 0) };
        if to == Position::EARLIEST {
            self.cursors[&cursor].rewind();
        } else {
            self.cursors[&cursor].seek(to);
        }
        let confirmed = self.confirmed(handle);
        let read_offset =
            self.model.logs[self.model.handles[handle].name].offsets.offset_of(to).min(confirmed);
        let reader = self.model.readers.get_mut(&cursor).expect("the cursor is open");
        self.counts.add(if reader.reading.is_some() { "seeks during a read" } else { "seeks" });
        reader.move_to(read_offset);
    }

    /// Replays a few random positions.
    fn replay(&mut self, cursor: usize) {
        let reader = &self.model.readers[&cursor];
        let (handle, cursor_state) = (reader.handle, Rc::clone(&reader.cursor_state));
        if cursor_state.borrow().is_deleting {
            return;
        }
        let from = (cursor_state.borrow().acks.first_unacked() - 2).max(0);
        let count = 1 + self.below(5);
        let requested: Vec<_> = (0..count).map(|_| self.random_position(handle, from)).collect();
        let confirmed = self.confirmed(handle);
        let log = &self.model.logs[self.model.handles[handle].name];
        let (mut unacked, mut acked, mut is_missing) = (Vec::new(), Vec::new(), false);
        for &position in &requested {
            match log.offsets.find(position).filter(|&entry| entry < confirmed) {
                Some(entry) if cursor_state.borrow().acks.is_acked(entry) => acked.push(position),
                Some(_) => unacked.push(position),
                None if position == Position::EARLIEST => acked.push(position),
                None => is_missing = true,
            }
        }
        for positions in [&mut unacked, &mut acked] {
            positions.sort_unstable();
            positions.dedup();
        }
        let expected = (!is_missing).then_some((unacked, acked));
        self.model.handles[handle].pending_calls += 1;
        self.counts.add("replays");
        let events = self.events.clone();
        let done = move |result| events.push(Event::Replayed { handle, expected, result });
        self.cursors[&cursor].replay(requested).on_complete(done);
    }

    fn reset(&mut self, cursor: usize) {
        let reader = &self.model.readers[&cursor];
        let (handle, name, cursor_state) = (reader.handle, reader.name, Rc::clone(&reader.cursor_state));
        let to = self.random_position(handle, 0);
        let confirmed = self.confirmed(handle);
        let handle_state = &mut self.model.handles[handle];
        let log = &self.model.logs[handle_state.name];
        let start_range = start_range(log, handle_state, to, confirmed);
        self.counts.add("resets");
        let Some(name) = name else {
            let (sender, receiver) = std::sync::mpsc::channel();
            self.cursors[&cursor].reset(to).on_complete(move |result| sender.send(result).unwrap());
            assert_eq!(receiver.try_recv(), Ok(Ok(())), "a non-durable cursor resets immediately");
            let start = log.offsets.offset_of(self.cursors[&cursor].first_unacked());
            assert!(
                (start_range.0..=start_range.1).contains(&start),
                "reset to {start}, outside {start_range:?}"
            );
            cursor_state.borrow_mut().acks.reset(start);
            return self.model.readers.get_mut(&cursor).expect("the cursor is open").move_to(start);
        };
        let mut cursor_state = cursor_state.borrow_mut();
        if cursor_state.is_deleting {
            return;
        }
        handle_state.pending_calls += 1;
        let is_second = cursor_state.pending_reset.is_some();
        cursor_state.pending_reset.get_or_insert(start_range);
        cursor_state.generation.1 += 1;
        drop(cursor_state);
        let events = self.events.clone();
        let done = move |result| events.push(Event::Reset { handle, name, is_second, result });
        self.cursors[&cursor].reset(to).on_complete(done);
    }

    /// Closes a durable cursor if `is_closed`, and otherwise flushes it or requests its persist status.
    fn persist(&mut self, cursor: usize, is_closed: bool) {
        let reader = &self.model.readers[&cursor];
        let Some(name) = reader.name else { return };
        let handle = reader.handle;
        let cursor_state = reader.cursor_state.borrow();
        if cursor_state.is_deleting {
            // The name may already belong to a new cursor.
            drop(cursor_state);
            return self.close_cursor(cursor);
        }
        let acks_to_persist = cursor_state
            .pending_reset
            .is_none()
            .then(|| (cursor_state.generation, cursor_state.acks.clone()));
        drop(cursor_state);
        self.model.handles[handle].pending_calls += 1;
        let events = self.events.clone();
        let done = move |result| {
            events.push(Event::CursorPersistCompleted { handle, name, acks_to_persist, result });
        };
        if is_closed {
            self.counts.add("cursors closed");
            let reader = self.model.readers.remove(&cursor).expect("the cursor is open");
            reader.cursor_state.borrow_mut().is_open = false;
            self.cursors.remove(&cursor).expect("the cursor is open").close().on_complete(done);
        } else if self.seed.happens(500) {
            self.counts.add("cursors flushed");
            self.cursors[&cursor].flush().on_complete(done);
        } else {
            self.cursors[&cursor].persist_status().on_complete(done);
        }
    }

    fn delete_durable(&mut self, handle: usize) {
        let name = self.below(CURSORS);
        let handle_state = &mut self.model.handles[handle];
        handle_state.pending_calls += 1;
        if let Some(cursor_state) = handle_state.durable.get(&name) {
            cursor_state.borrow_mut().is_deleting = true;
        }
        self.counts.add("cursor deletions requested");
        let events = self.events.clone();
        let done = move |result| events.push(Event::CursorDeleted { handle, name, result });
        self.ledgers[&handle].delete_cursor(cursor_name(name)).on_complete(done);
    }
}
