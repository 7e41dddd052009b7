//! Checks the state of cursors and the results of cursor operations against the model.

use std::rc::Rc;

use folio_ledger::{CursorError, LedgerError, ManagedCursor, PersistStatus, Position, ReadError, Replayed};

use super::ack_model::AckModel;
use super::cursor_name;
use super::event::Event;
use super::process::Process;
use super::reader_model::Reader;
use super::run::Run;

impl Run {
    /// Checks the first unacknowledged entry, backlog, read position and notifications of each open cursor.
    pub(crate) fn check_cursors(&mut self) {
        let open: Vec<_> = self.ledgers.keys().copied().collect();
        for handle in open {
            self.update_max_trimmable(handle);
        }
        for (id, reader) in &mut self.model.readers {
            let (Some(cursor), Some(ledger)) = (self.cursors.get(id), self.ledgers.get(&reader.handle))
            else {
                continue;
            };
            let cursor_state = Rc::clone(&reader.cursor_state);
            let cursor_state = cursor_state.borrow();
            if cursor_state.is_deleting {
                continue;
            }
            let offsets = &self.model.logs[self.model.handles[reader.handle].name].offsets;
            let confirmed = offsets.offset_after(ledger.last_confirmed());
            let (mark, backlog) = (offsets.offset_of(cursor.first_unacked()), cursor.backlog());
            assert_eq!(
                mark,
                cursor_state.acks.first_unacked(),
                "the first unacknowledged entry of cursor {id}"
            );
            assert_eq!(backlog, cursor_state.acks.backlog(confirmed), "the backlog of cursor {id}");
            reader.check_read_offset(offsets.offset_of(cursor.position()), confirmed);
            // A waiting cursor must be notified once it has entries to read. After a seek or reset, the
            // notification may take until the owner's workers are idle.
            let is_idle = |process: &Process| process.workers.iter().all(|worker| worker.queued() == 0);
            let process_id = self.model.handles[reader.handle].process_id;
            let is_idle = self.processes.iter().any(|process| process.id == process_id && is_idle(process));
            reader.is_notification_due &= !is_idle;
            let is_notified = !reader.waits || reader.is_notification_due || !reader.has_more(confirmed);
            assert!(is_notified, "cursor {id} missed a notification");
        }
        if self.seed.happens(50) {
            self.check_infos();
        }
    }

    /// Records the offset that all cursors of `handle` have reached. Earlier entries may be trimmed.
    fn update_max_trimmable(&mut self, handle: usize) {
        let Some(ledger) = self.ledgers.get(&handle) else { return };
        let handle_state = &mut self.model.handles[handle];
        let confirmed = self.model.logs[handle_state.name].offsets.offset_after(ledger.last_confirmed());
        let created = handle_state.durable.values().filter(|cursor_state| cursor_state.borrow().is_created);
        let durable = created.map(|cursor_state| cursor_state.borrow().needed());
        let readers = self.model.readers.values();
        let readers = readers.filter(|reader| reader.handle == handle && reader.name.is_none());
        let needed = durable.chain(readers.map(|reader| reader.cursor_state.borrow().needed())).min();
        handle_state.max_trimmable =
            handle_state.max_trimmable.max(needed.unwrap_or(confirmed).min(confirmed));
    }

    /// Checks what `ManagedLedger::cursors` reports for each durable cursor, open or not.
    fn check_infos(&self) {
        for (handle, ledger) in &self.ledgers {
            let handle_state = &self.model.handles[*handle];
            let offsets = &self.model.logs[handle_state.name].offsets;
            let confirmed = offsets.offset_after(ledger.last_confirmed());
            let infos = ledger.cursors();
            for (name, cursor_state) in &handle_state.durable {
                let cursor_state = cursor_state.borrow();
                if cursor_state.is_deleting || !cursor_state.is_created {
                    continue;
                }
                let info = infos.iter().find(|info| info.name == cursor_name(*name));
                let info = info.expect("a created cursor is not listed");
                let actual = (offsets.offset_of(info.mark_deleted), info.backlog, info.is_open);
                let expected = (
                    cursor_state.acks.first_unacked(),
                    cursor_state.acks.backlog(confirmed),
                    cursor_state.is_open,
                );
                assert_eq!(actual, expected, "durable cursor {name} of handle {handle}");
            }
        }
    }

    /// Returns whether `reader` has a read in flight that must complete without further appends.
    pub(crate) fn must_complete(&self, cursor: usize, reader: &Reader) -> bool {
        let Some(read) = &reader.reading else { return false };
        !read.waits || {
            let offsets = &self.model.logs[self.model.handles[reader.handle].name].offsets;
            let read_offset = offsets.offset_of(self.cursors[&cursor].position());
            reader.cursor_state.borrow().acks.next_unacked(read_offset) < self.confirmed(reader.handle)
        }
    }

    /// Checks a cursor event.
    pub(crate) fn cursor_event(&mut self, event: Event) {
        match event {
            Event::CursorWritten { id, cursor, persisted } => {
                self.add_to_trace(
                    persisted.as_ref().map_or(5, |persisted| persisted.deleted.len() as u64) << 9 ^ id,
                );
                let label = self.model.cursor_written(id, cursor, persisted.as_ref());
                self.counts.add(label);
            }
            Event::CursorOpened { handle, name, cursor, first, result } => {
                self.cursor_opened(handle, name, cursor, first, result);
            }
            Event::CursorDeleted { handle, name, result } => self.cursor_deleted(handle, name, result),
            Event::CursorPersistCompleted { handle, name, acks_to_persist, result } => {
                self.cursor_persist_completed(handle, name, acks_to_persist, result);
            }
            Event::Reset { handle, name, is_second, result } => {
                self.cursor_reset(handle, name, is_second, &result);
                // The entries that a reset skips may be trimmed in this same step.
                self.update_max_trimmable(handle);
            }
            Event::Replayed { handle, expected, result } => self.replayed(handle, expected.as_ref(), result),
            event => unreachable!("{event:?}"),
        }
    }

    fn cursor_opened(
        &mut self,
        handle: usize,
        name: usize,
        id: usize,
        (from, to): (i64, i64),
        result: Result<ManagedCursor, CursorError>,
    ) {
        self.model.handles[handle].pending_calls -= 1;
        // A handle whose owner is shutting down gets no new readers.
        let is_in_use = self.processes.iter().any(|process| process.handles.contains(&Some(handle)));
        let is_newest = !self.model.may_be_fenced(handle);
        let handle_state = &mut self.model.handles[handle];
        let first = if is_newest { self.model.logs[handle_state.name].first() } else { 0 };
        handle_state.opening[name] -= 1;
        let cursor_state = handle_state.durable.get(&name).map(Rc::clone);
        let is_created = cursor_state.as_ref().is_some_and(|cursor_state| cursor_state.borrow().is_created);
        match result {
            Ok(cursor) => {
                let cursor_state = cursor_state.expect("the open completed before the cursor was persisted");
                {
                    let mut cursor_state = cursor_state.borrow_mut();
                    let (start, to) = (cursor_state.acks.first_unacked(), to.max(handle_state.max_trimmable));
                    assert!(
                        is_created || !is_in_use || (from..=to).contains(&start),
                        "{start} is not between {from} and {to}"
                    );
                    assert!(!cursor_state.is_open, "cursor {name} is open twice");
                    assert!(is_created || start >= first, "a new cursor starts at trimmed offset {start}");
                    (cursor_state.is_created, cursor_state.is_open) = (true, is_in_use);
                }
                self.counts.add(if is_created { "cursors reopened" } else { "cursors created by an open" });
                if is_in_use {
                    self.register_cursor(id, cursor, Reader::new(handle, Some(name), cursor_state));
                }
            }
            Err(CursorError::NotFound) => assert!(!is_created, "cursor {name} exists"),
            Err(CursorError::AlreadyOpen) => {
                self.counts.add("cursors already open");
                let is_open = cursor_state.is_none_or(|cursor_state| cursor_state.borrow().is_open)
                    || !is_created
                    || !is_in_use;
                assert!(is_open, "cursor {name} is not open");
            }
            Err(CursorError::Deleted) => {
                // The model has no state for a cursor that was never persisted.
                let Some(cursor_state) = cursor_state else { return };
                assert!(cursor_state.borrow().is_deleting || !is_created, "cursor {name} is not deleted");
                cursor_state.borrow_mut().is_deleting = true;
            }
            Err(CursorError::Ledger(error)) => {
                self.counts.add("cursor opens failed");
                // Another open, started before the close, may still succeed.
                let may_succeed = error == LedgerError::Closed && handle_state.opening[name] > 0;
                if !is_created && !may_succeed {
                    handle_state.durable.remove(&name);
                }
                self.check_result(handle, &Err(error));
            }
            Err(error) => panic!("opening cursor {name} failed: {error}"),
        }
    }

    fn cursor_deleted(&mut self, handle: usize, name: usize, result: Result<(), CursorError>) {
        let handle_state = &mut self.model.handles[handle];
        handle_state.pending_calls -= 1;
        let is_created =
            handle_state.durable.get(&name).is_some_and(|cursor_state| cursor_state.borrow().is_created);
        match result {
            Ok(()) => {
                self.counts.add("cursors deleted");
                handle_state.durable.remove(&name);
                // The entries that it retained may be trimmed in this same step.
                self.update_max_trimmable(handle);
            }
            Err(CursorError::NotFound) => assert!(!is_created, "cursor {name} exists"),
            Err(CursorError::Ledger(error)) => self.check_result(handle, &Err(error)),
            Err(error) => panic!("deleting cursor {name} failed: {error}"),
        }
    }

    fn cursor_persist_completed(
        &mut self,
        handle: usize,
        name: usize,
        acks_to_persist: Option<((u32, u32), AckModel)>,
        result: Result<PersistStatus, CursorError>,
    ) {
        let handle_state = &mut self.model.handles[handle];
        handle_state.pending_calls -= 1;
        let cursor_state = handle_state.durable.get(&name).map(Rc::clone);
        match result {
            Ok(PersistStatus::Persisted) => {
                self.counts.add("persist: complete");
                let acks_to_persist: Vec<_> = acks_to_persist
                    .into_iter()
                    .map(|(generation, acks_to_persist)| (name, generation, acks_to_persist))
                    .collect();
                self.model.check_persisted(handle, &acks_to_persist);
            }
            Ok(PersistStatus::Partly { left_out }) => {
                assert!(
                    left_out > 0 && self.model.has_size_limit,
                    "cursor {name} omitted acknowledgements that fit"
                );
                self.counts.add("persist: partial");
            }
            Ok(PersistStatus::InMemory) => self.counts.add("persist: in memory"),
            Err(CursorError::Deleted) => {
                assert!(
                    cursor_state.is_none_or(|cursor_state| cursor_state.borrow().is_deleting),
                    "cursor {name} is not deleted"
                );
            }
            Err(CursorError::Ledger(error)) => {
                self.counts.add("persist: failed");
                self.check_result(handle, &Err(error));
            }
            Err(error) => panic!("persisting cursor {name} failed: {error}"),
        }
    }

    fn cursor_reset(
        &mut self,
        handle: usize,
        name: usize,
        is_second: bool,
        result: &Result<(), CursorError>,
    ) {
        let handle_state = &mut self.model.handles[handle];
        handle_state.pending_calls -= 1;
        let cursor_state = handle_state.durable.get(&name).map(Rc::clone);
        match result {
            Ok(()) => assert!(!is_second, "cursor {name} accepted two concurrent resets"),
            Err(CursorError::Resetting) => assert!(is_second, "cursor {name} is not being reset"),
            Err(CursorError::Deleted) => {
                let is_deleting =
                    cursor_state.as_ref().is_none_or(|cursor_state| cursor_state.borrow().is_deleting);
                assert!(is_deleting, "cursor {name} is not deleted");
            }
            Err(CursorError::Ledger(error)) => self.check_result(handle, &Err(error.clone())),
            Err(error) => panic!("resetting cursor {name} failed: {error}"),
        }
        let Some(cursor_state) = cursor_state.filter(|_| !is_second) else { return };
        let to = cursor_state.borrow_mut().reset(result.is_ok());
        let Some(to) = to else { return self.counts.add("resets failed") };
        self.counts.add("resets applied");
        let first = self.model.logs[self.model.handles[handle].name].first();
        assert!(
            to >= first || self.model.may_be_fenced(handle),
            "the cursor was reset to trimmed offset {to}"
        );
        for reader in
            self.model.readers.values_mut().filter(|reader| Rc::ptr_eq(&reader.cursor_state, &cursor_state))
        {
            reader.move_to(to);
        }
    }

    fn replayed(
        &mut self,
        handle: usize,
        expected: Option<&(Vec<Position>, Vec<Position>)>,
        result: Result<Replayed, ReadError>,
    ) {
        self.model.handles[handle].pending_calls -= 1;
        match result {
            Ok(Replayed { entries, deleted, .. }) => {
                let positions: Vec<_> = entries.iter().map(|entry| entry.position).collect();
                let (mut unacked, mut acked) =
                    expected.cloned().expect("the replay of a nonexistent entry succeeded");
                let log = &self.model.logs[self.model.handles[handle].name];
                // An entry can be acknowledged and trimmed while the replay is in flight.
                let is_trimmed = |position: &Position| log.offsets.find(*position) < Some(log.trimmed_end);
                acked.extend(
                    unacked.extract_if(.., |position| !positions.contains(position) && is_trimmed(position)),
                );
                acked.sort_unstable();
                assert_eq!((positions, deleted), (unacked, acked), "the result of a replay");
                self.model.check_entries(handle, &entries);
                self.counts.add_many("entries replayed", entries.len() as u64);
            }
            Err(_) if expected.is_none() => {}
            Err(error) => {
                let label = self.model.read_failed(handle, &error);
                self.counts.add(label);
            }
        }
    }
}
