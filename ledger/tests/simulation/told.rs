//! What cursors answer, held against the model.

use std::rc::Rc;

use folio_ledger::{CursorError, LedgerError, ManagedCursor, PersistStatus, Position, ReadError, Replayed};

use super::cursor_name;
use super::deleted::Deleted;
use super::event::Event;
use super::process::Process;
use super::reading::Reader;
use super::run::Run;

impl Run {
    /// Each cursor is where the model has it.
    pub(crate) fn check_cursors(&mut self) {
        let open: Vec<_> = self.ledgers.keys().copied().collect();
        for handle in open {
            self.note_let_go(handle);
        }
        for (no, reader) in &mut self.model.readers {
            let (Some(cursor), Some(ledger)) = (self.cursors.get(no), self.ledgers.get(&reader.handle))
            else {
                continue;
            };
            let marks = Rc::clone(&reader.marks);
            let marks = marks.borrow();
            if marks.is_going {
                continue;
            }
            let numbers = &self.model.logs[self.model.handles[reader.handle].name].numbers;
            let confirmed = numbers.behind(ledger.last_confirmed());
            let (mark, backlog) = (numbers.of(cursor.first_unacked()), cursor.backlog());
            assert_eq!(mark, marks.now.first_left(), "I53: the mark of cursor {no}");
            assert_eq!(backlog, marks.now.backlog(confirmed), "I61: the backlog of cursor {no}");
            reader.check_place(numbers.of(cursor.position()), confirmed);
            // I38: whoever waits is told when there is something.
            // When there is nothing more to do it has been told.
            let is_idle = |process: &Process| process.workers.iter().all(|worker| worker.queued() == 0);
            let by = self.model.handles[reader.handle].by;
            let is_idle = self.processes.iter().any(|process| process.no == by && is_idle(process));
            reader.is_told_soon &= !is_idle;
            let is_told = !reader.waits || reader.is_told_soon || !reader.has_more(confirmed);
            assert!(is_told, "cursor {no} waits, and is not told");
        }
        if self.seed.happens(50) {
            self.check_infos();
        }
    }

    /// Notes how far all cursors of a ledger are: what is before may be trimmed.
    fn note_let_go(&mut self, handle: usize) {
        let Some(ledger) = self.ledgers.get(&handle) else { return };
        let known = &mut self.model.handles[handle];
        let confirmed = self.model.logs[known.name].numbers.behind(ledger.last_confirmed());
        let made = known.durable.values().filter(|marks| marks.borrow().is_made);
        let durable = made.map(|marks| marks.borrow().needed());
        let readers = self.model.readers.values();
        let readers = readers.filter(|reader| reader.handle == handle && reader.name.is_none());
        let needed = durable.chain(readers.map(|reader| reader.marks.borrow().needed())).min();
        known.let_go = known.let_go.max(needed.unwrap_or(confirmed).min(confirmed));
    }

    /// What is said of durable cursors, whether somebody reads by them or not, is so.
    fn check_infos(&self) {
        for (handle, ledger) in &self.ledgers {
            let known = &self.model.handles[*handle];
            let numbers = &self.model.logs[known.name].numbers;
            let confirmed = numbers.behind(ledger.last_confirmed());
            let infos = ledger.cursors();
            for (name, marks) in &known.durable {
                let marks = marks.borrow();
                if marks.is_going || !marks.is_made {
                    continue;
                }
                let info = infos.iter().find(|info| info.name == cursor_name(*name));
                let info = info.expect("a cursor that was made is there");
                let said = (numbers.of(info.mark_deleted), info.backlog, info.is_open);
                let is = (marks.now.first_left(), marks.now.backlog(confirmed), marks.is_open);
                assert_eq!(said, is, "durable cursor {name} of handle {handle}");
            }
        }
    }

    /// Whether a read has to end without anything coming.
    pub(crate) fn is_to_come(&self, cursor: usize, reader: &Reader) -> bool {
        let Some(read) = &reader.reading else { return false };
        !read.waits || {
            let numbers = &self.model.logs[self.model.handles[reader.handle].name].numbers;
            let place = numbers.of(self.cursors[&cursor].position());
            reader.marks.borrow().now.next_left(place) < self.confirmed(reader.handle)
        }
    }

    /// Something happened to a durable cursor, or was answered by one.
    pub(crate) fn cursor_event(&mut self, event: Event) {
        match event {
            Event::CursorKept { id, cursor, kept } => {
                self.note(kept.as_ref().map_or(5, |kept| kept.deleted.len() as u64) << 9 ^ id);
                let what = self.model.cursor_kept(id, cursor, kept.as_ref());
                self.counts.add(what);
            }
            Event::CursorOpened { handle, name, cursor, first, result } => {
                self.cursor_opened(handle, name, cursor, first, result);
            }
            Event::CursorDeleted { handle, name, result } => self.cursor_deleted(handle, name, result),
            Event::CursorTold { handle, name, promised, is_closed, result } => {
                self.cursor_told(handle, name, promised, is_closed, result);
            }
            Event::Reset { handle, name, is_second, result } => {
                self.cursor_reset(handle, name, is_second, &result);
            }
            Event::Replayed { handle, expected, result } => self.replayed(handle, expected.as_ref(), result),
            event => unreachable!("{event:?}"),
        }
    }

    fn cursor_opened(
        &mut self,
        handle: usize,
        name: usize,
        no: usize,
        (from, to): (i64, i64),
        result: Result<ManagedCursor, CursorError>,
    ) {
        self.model.handles[handle].asked -= 1;
        // One that is being shut reads no more.
        let is_there = self.processes.iter().any(|process| process.handles.contains(&Some(handle)));
        let is_newest = !self.model.may_be_fenced(handle);
        let known = &mut self.model.handles[handle];
        let first = if is_newest { self.model.logs[known.name].first() } else { 0 };
        known.opening[name] -= 1;
        let marks = known.durable.get(&name).map(Rc::clone);
        let is_made = marks.as_ref().is_some_and(|marks| marks.borrow().is_made);
        match result {
            Ok(cursor) => {
                let marks = marks.expect("a cursor that is told is kept");
                {
                    let mut marks = marks.borrow_mut();
                    let (begin, to) = (marks.now.first_left(), to.max(known.let_go));
                    assert!(
                        is_made || !is_there || (from..=to).contains(&begin),
                        "{begin} is not between {from} and {to}"
                    );
                    assert!(!marks.is_open, "cursor {name} is open twice");
                    assert!(is_made || begin >= first, "a new cursor begins with {begin}, which is gone");
                    (marks.is_made, marks.is_open) = (true, is_there);
                }
                self.counts.add(if is_made { "cursors opened again" } else { "cursors opened anew" });
                if is_there {
                    self.begin_cursor(no, cursor, Reader::new(handle, Some(name), marks));
                }
            }
            Err(CursorError::NotFound) => assert!(!is_made, "cursor {name} is there"),
            Err(CursorError::AlreadyOpen) => {
                self.counts.add("cursors open already");
                let is_open = marks.is_none_or(|marks| marks.borrow().is_open) || !is_made || !is_there;
                assert!(is_open, "cursor {name} is not open");
            }
            Err(CursorError::Deleted) => {
                // Without marks it was not even written.
                let Some(marks) = marks else { return };
                assert!(marks.borrow().is_going || !is_made, "cursor {name} is not deleted");
                marks.borrow_mut().is_going = true;
            }
            Err(CursorError::Ledger(error)) => {
                self.counts.add("cursors not opened");
                // One that was asked for before the close may still come.
                let may_come = error == LedgerError::Closed && known.opening[name] > 0;
                if !is_made && !may_come {
                    known.durable.remove(&name);
                }
                self.check_result(handle, &Err(error));
            }
            Err(error) => panic!("cursor {name} is not opened: {error}"),
        }
    }

    fn cursor_deleted(&mut self, handle: usize, name: usize, result: Result<(), CursorError>) {
        let known = &mut self.model.handles[handle];
        known.asked -= 1;
        let is_made = known.durable.get(&name).is_some_and(|marks| marks.borrow().is_made);
        match result {
            Ok(()) => {
                self.counts.add("cursors deleted");
                known.durable.remove(&name);
                // What it needed may go in this very step.
                self.note_let_go(handle);
            }
            Err(CursorError::NotFound) => assert!(!is_made, "cursor {name} is there"),
            Err(CursorError::Ledger(error)) => self.check_result(handle, &Err(error)),
            Err(error) => panic!("cursor {name} is not deleted: {error}"),
        }
    }

    fn cursor_told(
        &mut self,
        handle: usize,
        name: usize,
        promised: Option<((u32, u32), Deleted)>,
        is_closed: bool,
        result: Result<PersistStatus, CursorError>,
    ) {
        let known = &mut self.model.handles[handle];
        known.asked -= 1;
        let marks = known.durable.get(&name).map(Rc::clone);
        if let (true, Some(marks)) = (is_closed, &marks) {
            marks.borrow_mut().is_open = false;
        }
        match result {
            Ok(PersistStatus::Persisted) => {
                self.counts.add("kept: persisted");
                let promised: Vec<_> =
                    promised.into_iter().map(|(era, promised)| (name, era, promised)).collect();
                self.model.check_promised(handle, &promised);
            }
            Ok(PersistStatus::Partly { left_out }) => {
                assert!(left_out > 0 && self.model.is_limited, "there is room for cursor {name}");
                self.counts.add("kept: partly");
            }
            Ok(PersistStatus::InMemory) => self.counts.add("kept: in memory"),
            Err(CursorError::Deleted) => {
                assert!(marks.is_none_or(|marks| marks.borrow().is_going), "cursor {name} is not deleted");
            }
            Err(CursorError::Ledger(error)) => {
                self.counts.add("kept: failed");
                self.check_result(handle, &Err(error));
            }
            Err(error) => panic!("cursor {name} is not kept: {error}"),
        }
    }

    fn cursor_reset(
        &mut self,
        handle: usize,
        name: usize,
        is_second: bool,
        result: &Result<(), CursorError>,
    ) {
        let known = &mut self.model.handles[handle];
        known.asked -= 1;
        let marks = known.durable.get(&name).map(Rc::clone);
        match result {
            Ok(()) => assert!(!is_second, "cursor {name} is reset twice at once"),
            Err(CursorError::Resetting) => assert!(is_second, "cursor {name} is not being reset"),
            Err(CursorError::Deleted) => {
                let is_going = marks.as_ref().is_none_or(|marks| marks.borrow().is_going);
                assert!(is_going, "cursor {name} is not deleted");
            }
            Err(CursorError::Ledger(error)) => self.check_result(handle, &Err(error.clone())),
            Err(error) => panic!("cursor {name} is not reset: {error}"),
        }
        let Some(marks) = marks.filter(|_| !is_second) else { return };
        let to = marks.borrow_mut().reset(result.is_ok());
        let Some(to) = to else { return self.counts.add("resets failed") };
        self.counts.add("resets applied");
        let first = self.model.logs[self.model.handles[handle].name].first();
        assert!(to >= first || self.model.may_be_fenced(handle), "it is reset to {to}, which is gone");
        for reader in self.model.readers.values_mut().filter(|reader| Rc::ptr_eq(&reader.marks, &marks)) {
            reader.move_to(to);
        }
    }

    fn replayed(
        &mut self,
        handle: usize,
        expected: Option<&(Vec<Position>, Vec<Position>)>,
        result: Result<Replayed, ReadError>,
    ) {
        self.model.handles[handle].asked -= 1;
        match result {
            Ok(Replayed { entries, deleted, .. }) => {
                let positions: Vec<_> = entries.iter().map(|entry| entry.position).collect();
                let (mut there, mut gone) = expected.cloned().expect("one of them is not there");
                let log = &self.model.logs[self.model.handles[handle].name];
                // It was deleted, and has gone, while it was read.
                let is_gone = |position: &Position| log.numbers.find(*position) < Some(log.first());
                gone.extend(
                    there.extract_if(.., |position| !positions.contains(position) && is_gone(position)),
                );
                gone.sort_unstable();
                assert_eq!((positions, deleted), (there, gone), "what is read again");
                self.model.seen(handle, &entries);
                self.counts.add_many("entries read again", entries.len() as u64);
            }
            Err(_) if expected.is_none() => {}
            Err(error) => {
                let what = self.model.read_failed(handle, &error);
                self.counts.add(what);
            }
        }
    }
}
