//! What readers do.

use std::cell::RefCell;
use std::rc::Rc;

use folio_ledger::{CursorOptions, Done, ManagedCursor, Position, ReadBounds, Wait};

use super::deleted::{Deleted, Marks};
use super::durable::begins;
use super::event::Event;
use super::reading::Reader;
use super::run::Run;
use super::{CURSORS, cursor_name};

impl Run {
    /// How many entries are confirmed, by the number of the first that is not.
    pub(crate) fn confirmed(&self, handle: usize) -> i64 {
        let log = &self.model.logs[self.model.handles[handle].name];
        log.numbers.behind(self.ledgers[&handle].last_confirmed())
    }

    /// A position: before all, after all, or of an entry from this one on, or right behind the last.
    pub(crate) fn some_position(&mut self, handle: usize, from: i64) -> Position {
        let confirmed = self.confirmed(handle);
        let from = from.max(self.model.logs[self.model.handles[handle].name].first()).min(confirmed);
        let chosen = from + i64::try_from(self.seed.below((confirmed - from + 2).cast_unsigned())).unwrap();
        let log = &self.model.logs[self.model.handles[handle].name];
        match self.seed.below(20) {
            0 => Position::EARLIEST,
            1 => Position::LATEST,
            _ => log.numbers.at(chosen),
        }
    }

    /// Takes a cursor in.
    pub(crate) fn begin_cursor(&mut self, no: usize, cursor: ManagedCursor, reader: Reader) {
        self.cursors.insert(no, cursor);
        self.model.readers.insert(no, reader);
        self.counts.add("cursors");
    }

    pub(crate) fn next_cursor(&mut self) -> usize {
        self.next_cursor += 1;
        self.next_cursor
    }

    /// Opens a cursor without a name.
    pub(crate) fn open_cursor(&mut self, handle: usize, first: Position) -> usize {
        let (no, mail) = (self.next_cursor(), self.mail.clone());
        let cursor = self.ledgers[&handle].cursor(first, move || mail.post(Event::More { cursor: no }));
        let (confirmed, known) = (self.confirmed(handle), &self.model.handles[handle]);
        let log = &self.model.logs[known.name];
        let (from, to) = begins(log, known, first, confirmed);
        let begin = log.numbers.of(cursor.position());
        assert!((from..=to).contains(&begin), "cursor {no} begins at {begin}, not between {from} and {to}");
        let marks = Rc::new(RefCell::new(Marks::new(Deleted::new(begin))));
        self.begin_cursor(no, cursor, Reader::new(handle, None, marks));
        no
    }

    /// Opens a durable cursor.
    pub(crate) fn open_durable(&mut self, handle: usize, name: usize, options: CursorOptions) {
        let (no, mail, told) = (self.next_cursor(), self.mail.clone(), self.mail.clone());
        let known = &mut self.model.handles[handle];
        known.asked += 1;
        known.opening[name] += 1;
        let last = self.ledgers[&handle].last_confirmed();
        let log = &self.model.logs[known.name];
        let first = begins(log, known, options.first, log.numbers.behind(last));
        let done = Done::new(move |result| {
            told.post(Event::CursorOpened { handle, name, cursor: no, first, result });
        });
        let more = move || mail.post(Event::More { cursor: no });
        self.ledgers[&handle].open_cursor(cursor_name(name), options, more, done);
    }

    pub(crate) fn close_cursor(&mut self, cursor: usize) {
        if let Some(reader) = self.model.readers.remove(&cursor) {
            reader.marks.borrow_mut().is_open = false;
        }
        self.cursors.remove(&cursor);
    }

    /// Closes those of some handles.
    pub(crate) fn close_cursors(&mut self, of: impl Fn(usize) -> bool) {
        let readers = self.model.readers.iter().filter(|(_, reader)| of(reader.handle));
        let cursors: Vec<_> = readers.map(|(cursor, _)| *cursor).collect();
        for cursor in cursors {
            self.close_cursor(cursor);
        }
    }

    /// Reads up to so many entries, and so many bytes, and no farther than a position; or waits for something.
    pub(crate) fn read(&mut self, cursor: usize, bounds: ReadBounds, waits: bool) {
        let handle = self.model.readers[&cursor].handle;
        let confirmed = self.confirmed(handle);
        let numbers = &self.model.logs[self.model.handles[handle].name].numbers;
        let last = bounds.max_position;
        let end = numbers.find(last).map_or_else(|| numbers.of(last), |last| last + 1);
        let reader = self.model.readers.get_mut(&cursor).expect("it is open");
        reader.read(confirmed, end, (bounds.max_entries, bounds.max_bytes), waits);
        let mail = self.mail.clone();
        let done = move |result| mail.post(Event::Read { cursor, result });
        if waits {
            self.counts.add("reads that wait");
            self.cursors[&cursor].read_or_wait(bounds, Vec::new(), done);
        } else {
            self.counts.add("reads");
            self.cursors[&cursor].read(bounds, Vec::new(), done);
        }
    }

    fn read_some(&mut self, cursor: usize, waits: bool) {
        let mut bounds = ReadBounds::from(1 + self.below(12));
        if self.seed.happens(100) {
            bounds.max_bytes = self.seed.below(200);
        }
        if !waits && self.seed.happens(100) {
            let reader = &self.model.readers[&cursor];
            let (handle, first) = (reader.handle, reader.marks.borrow().now.first_left());
            bounds.max_position = self.some_position(handle, first);
        }
        self.read(cursor, bounds, waits);
    }

    pub(crate) fn use_reader(&mut self) {
        if self.held.len() > 5 || self.seed.happens(100) {
            self.held.pop_front();
        }
        let open: Vec<_> = self.cursors.keys().copied().collect();
        if open.is_empty() || (open.len() < 6 && self.seed.happens(150)) {
            let Some(handle) = self.any_handle() else { return };
            let first = self.some_position(handle, 0);
            if self.seed.happens(1_000 - self.durable) {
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
        let dice = self.seed.below(1_000);
        if self.talks {
            println!("cursor {cursor} does {dice}: {:?}", self.cursors[&cursor]);
        }
        match dice {
            0..400 if !is_reading => self.read_some(cursor, false),
            400..450 if !is_reading && !waits => self.read_some(cursor, true),
            450..520 if !is_reading && !waits => self.wait(cursor),
            520..530 => {
                self.cancel(cursor);
            }
            530..820 => self.delete_some(cursor),
            820..860 => self.seek(cursor),
            860..890 => self.replay(cursor),
            890..920 => self.reset(cursor),
            920..960 => self.keep(cursor, false),
            960..975 => self.delete_durable(handle),
            975..985 => self.keep(cursor, true),
            985..1_000 => self.close_cursor(cursor),
            _ => {}
        }
    }

    fn wait(&mut self, cursor: usize) {
        let wait = self.cursors[&cursor].wait();
        let confirmed = self.confirmed(self.model.readers[&cursor].handle);
        let reader = self.model.readers.get_mut(&cursor).expect("it is open");
        reader.waits = wait == Wait::Waiting;
        if !reader.marks.borrow().is_going {
            assert_eq!(wait == Wait::More, reader.has_more(confirmed), "cursor {cursor}: {wait:?}");
        }
        self.counts.add("waits");
    }

    /// Calls a read off that waits; whether nothing is read any more.
    fn cancel(&mut self, cursor: usize) -> bool {
        let is_cancelled = self.cursors[&cursor].cancel_read();
        let reader = self.model.readers.get_mut(&cursor).expect("it is open");
        if is_cancelled {
            let read = reader.reading.take().expect("it was read");
            assert!(read.waits, "cursor {cursor}: a read is called off that does not wait");
            reader.may_be_told = true;
            self.counts.add("reads called off");
        }
        reader.reading.is_none()
    }

    fn seek(&mut self, cursor: usize) {
        self.cancel(cursor);
        let handle = self.model.readers[&cursor].handle;
        let to = if self.seed.happens(300) { Position::EARLIEST } else { self.some_position(handle, 0) };
        if to == Position::EARLIEST {
            self.cursors[&cursor].rewind();
        } else {
            self.cursors[&cursor].seek(to);
        }
        let confirmed = self.confirmed(handle);
        let place = self.model.logs[self.model.handles[handle].name].numbers.of(to).min(confirmed);
        let reader = self.model.readers.get_mut(&cursor).expect("it is open");
        self.counts.add(if reader.reading.is_some() { "seeks during a read" } else { "seeks" });
        reader.move_to(place);
    }

    /// Reads entries again.
    fn replay(&mut self, cursor: usize) {
        let reader = &self.model.readers[&cursor];
        let (handle, marks) = (reader.handle, Rc::clone(&reader.marks));
        if marks.borrow().is_going {
            return;
        }
        let from = (marks.borrow().now.first_left() - 2).max(0);
        let count = 1 + self.below(5);
        let asked: Vec<_> = (0..count).map(|_| self.some_position(handle, from)).collect();
        let confirmed = self.confirmed(handle);
        let log = &self.model.logs[self.model.handles[handle].name];
        let (mut there, mut deleted, mut is_missing) = (Vec::new(), Vec::new(), false);
        for &position in &asked {
            match log.numbers.find(position).filter(|&entry| entry < confirmed) {
                Some(entry) if marks.borrow().now.is_deleted(entry) => deleted.push(position),
                Some(_) => there.push(position),
                None if position == Position::EARLIEST => deleted.push(position),
                None => is_missing = true,
            }
        }
        for positions in [&mut there, &mut deleted] {
            positions.sort_unstable();
            positions.dedup();
        }
        let expected = (!is_missing).then_some((there, deleted));
        self.model.handles[handle].asked += 1;
        self.counts.add("replays");
        let mail = self.mail.clone();
        let done = move |result| mail.post(Event::Replayed { handle, expected, result });
        self.cursors[&cursor].replay(asked, done);
    }

    fn reset(&mut self, cursor: usize) {
        let reader = &self.model.readers[&cursor];
        let (handle, name, marks) = (reader.handle, reader.name, Rc::clone(&reader.marks));
        let to = self.some_position(handle, 0);
        let confirmed = self.confirmed(handle);
        let known = &mut self.model.handles[handle];
        let log = &self.model.logs[known.name];
        let begins = begins(log, known, to, confirmed);
        self.counts.add("resets");
        let Some(name) = name else {
            let (tell, told) = std::sync::mpsc::channel();
            self.cursors[&cursor].reset(to, Done::new(move |result| tell.send(result).unwrap()));
            assert_eq!(told.try_recv(), Ok(Ok(())), "what is kept nowhere is reset at once");
            let begin = log.numbers.of(self.cursors[&cursor].first_unacked());
            assert!((begins.0..=begins.1).contains(&begin), "it is reset to {begin}, not {begins:?}");
            marks.borrow_mut().now.reset(begin);
            return self.model.readers.get_mut(&cursor).expect("it is open").move_to(begin);
        };
        let mut marks = marks.borrow_mut();
        if marks.is_going {
            return;
        }
        known.asked += 1;
        let is_second = marks.resetting.is_some();
        marks.resetting.get_or_insert(begins);
        marks.era.1 += 1;
        drop(marks);
        let mail = self.mail.clone();
        let done = Done::new(move |result| mail.post(Event::Reset { handle, name, is_second, result }));
        self.cursors[&cursor].reset(to, done);
    }

    /// Asks how far all is kept, or has it written, or closes the cursor with that.
    fn keep(&mut self, cursor: usize, is_closed: bool) {
        let reader = &self.model.readers[&cursor];
        let Some(name) = reader.name else { return };
        let handle = reader.handle;
        let marks = reader.marks.borrow();
        if marks.is_going {
            // There may be another one of its name.
            drop(marks);
            return self.close_cursor(cursor);
        }
        let promised = marks.resetting.is_none().then(|| (marks.era, marks.now.clone()));
        drop(marks);
        self.model.handles[handle].asked += 1;
        let mail = self.mail.clone();
        let done = Done::new(move |result| {
            mail.post(Event::CursorTold { handle, name, promised, is_closed, result });
        });
        if is_closed {
            self.counts.add("cursors closed");
            self.model.readers.remove(&cursor);
            self.cursors.remove(&cursor).expect("it is open").close(done);
        } else if self.seed.happens(500) {
            self.counts.add("cursors flushed");
            self.cursors[&cursor].flush(done);
        } else {
            self.cursors[&cursor].persist_status(done);
        }
    }

    fn delete_durable(&mut self, handle: usize) {
        let name = self.below(CURSORS);
        let known = &mut self.model.handles[handle];
        known.asked += 1;
        if let Some(marks) = known.durable.get(&name) {
            marks.borrow_mut().is_going = true;
        }
        self.counts.add("cursors to delete");
        let mail = self.mail.clone();
        let done = Done::new(move |result| mail.post(Event::CursorDeleted { handle, name, result }));
        self.ledgers[&handle].delete_cursor(cursor_name(name), done);
    }
}
