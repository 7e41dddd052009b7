//! After each step: all that happened is held against the model.

use folio_ledger::storage::StoreError;
use folio_ledger::{AppendError, LedgerError, LedgerOpenError, LedgerState};

use super::event::Event;
use super::process::Process;
use super::run::Run;

/// Time-outs that an append hears of, and what it hears.
const LATE: [(&str, &str); 3] = [
    ("late: append", "an append timed out"),
    ("late: metadata", "a metadata request timed out"),
    ("late: ledger", "creating a ledger timed out"),
];

/// Whether a store may have said so.
pub(crate) fn is_planted(error: &StoreError) -> bool {
    match error {
        StoreError::Failed(_)
        | StoreError::Dropped
        | StoreError::Busy
        | StoreError::Full
        | StoreError::TooManyLedgers
        | StoreError::Conflict { .. } => true,
        StoreError::ReadFailed(why) => why == "planted",
        _ => false,
    }
}

impl Run {
    /// Looks at what happened.
    pub(crate) fn look(&mut self) {
        self.look_of(None);
    }

    /// Looks at what happened, to one owner that is not among the others any more, too.
    pub(crate) fn look_of(&mut self, leaving: Option<&Process>) {
        while let Some(event) = self.mail.take() {
            self.happened(event, leaving);
        }
        self.poll();
        self.check_cursors();
    }

    fn happened(&mut self, event: Event, leaving: Option<&Process>) {
        if self.talks {
            println!("{event:?}");
        }
        match event {
            Event::Created { ledger } => {
                self.note(ledger.cast_unsigned());
                self.counts.add("ledgers created");
                self.model.created(ledger);
            }
            Event::Stored { ledger, first, ids } => {
                self.note(ids[0] ^ first.cast_unsigned());
                self.model.appended(ledger, first, ids);
            }
            Event::Gone { ledger } => {
                self.note(!ledger.cast_unsigned());
                self.counts.add("ledgers deleted");
                self.model.gone(ledger);
            }
            Event::Lost { ledger } => self.model.lost(ledger),
            Event::Committed { by, name, list } => {
                self.note(list.as_ref().map_or(7, |list| list.epoch ^ (list.ledgers.len() as u64) << 8));
                let committed = self.model.committed(by, name, list);
                self.counts.add_many("trims", committed.trimmed.into());
                self.counts.add_many("rolls", committed.rolled.into());
                self.counts.add_many("opened anew", committed.opened.into());
            }
            Event::Opened { by, name, result } => self.opened(by, name, result, leaving),
            Event::Told { id, result } => {
                self.note(id << 1 | u64::from(result.is_ok()));
                let what = self.model.told(id, &result);
                self.counts.add(what);
                if let Err(AppendError::Storage(StoreError::Failed(why))) = &result
                    && let Some(late) = LATE.iter().find(|(_, says)| why.contains(says))
                {
                    self.counts.add(late.0);
                }
            }
            Event::Read { cursor, result } => self.came(cursor, result),
            Event::More { cursor } => {
                self.counts.add("told of more");
                if let Some(reader) = self.model.readers.get_mut(&cursor) {
                    let waits = std::mem::take(&mut reader.waits) | std::mem::take(&mut reader.may_be_told);
                    reader.is_told_soon = false;
                    assert!(waits, "cursor {cursor} did not wait");
                }
            }
            event @ (Event::CursorKept { .. }
            | Event::CursorOpened { .. }
            | Event::CursorDeleted { .. }
            | Event::CursorTold { .. }
            | Event::Reset { .. }
            | Event::Replayed { .. }) => self.cursor_event(event),
            Event::Closed { handle, promised, result } => {
                self.model.handles[handle].asked -= 1;
                self.check_result(handle, &result);
                if result.is_ok() {
                    self.model.check_promised(handle, &promised);
                }
                self.counts.add(if result.is_ok() { "closed" } else { "closed with an error" });
                self.drop_handle(handle);
            }
            Event::Terminated { handle, result } => {
                self.model.handles[handle].asked -= 1;
                if let Ok(end) = result {
                    self.counts.add("terminated");
                    self.model.terminated(handle, end);
                }
                self.check_result(handle, &result.map(|_| ()));
            }
            Event::Deleted { handle, result } => {
                self.model.handles[handle].asked -= 1;
                self.check_result(handle, &result);
                self.counts.add(if result.is_ok() { "deleted" } else { "deletion failed" });
            }
            Event::Set { handle, value, result } => {
                self.model.handles[handle].asked -= 1;
                if result.is_ok() {
                    self.counts.add("properties written");
                    let log = &self.model.logs[self.model.handles[handle].name];
                    assert!(log.values.contains(&value), "properties are told to be written that are not");
                }
                self.check_result(handle, &result);
            }
            Event::Ready { handle, result } => {
                self.model.handles[handle].asked -= 1;
                assert_ne!(result, Ok(LedgerState::WriteFailed), "it is ready");
                self.check_result(handle, &result.map(|_| ()));
            }
            Event::Flushed { handle, before } => {
                self.model.handles[handle].asked -= 1;
                self.counts.add("flushes");
                let appends = self.model.appends.iter().take(usize::try_from(before).unwrap());
                let open = appends.filter(|append| append.handle == handle && append.told == 0).count();
                assert_eq!(open, 0, "all is told that was appended before a flush");
            }
            Event::Shut => self.counts.add("shut"),
        }
    }

    /// An error that a handle told has a reason.
    pub(crate) fn check_result(&self, handle: usize, result: &Result<(), LedgerError>) {
        let model = &self.model.handles[handle];
        let Err(error) = result else { return };
        let is_excused = match error {
            LedgerError::Fenced | LedgerError::Storage(StoreError::Fenced { .. }) => {
                self.model.may_be_fenced(handle)
            }
            LedgerError::Closed => model.is_ending,
            LedgerError::Terminated => true,
            LedgerError::Storage(StoreError::NoSuchLedger(ledger)) if self.model.lost.contains(ledger) => {
                true
            }
            LedgerError::Storage(error) => is_planted(error) || self.model.may_be_fenced(handle),
            _ => false,
        };
        assert!(is_excused || model.is_dead, "handle {handle}: {error}");
    }

    fn opened(
        &mut self,
        by: usize,
        name: usize,
        result: Result<folio_ledger::ManagedLedger<super::event::Token>, LedgerOpenError>,
        leaving: Option<&Process>,
    ) {
        self.note(result.is_ok().into());
        let process = self.processes.iter_mut().find(|process| process.no == by);
        if let Some(process) = process {
            process.opening[name] = false;
        } else {
            // It comes too late to be used.
            assert!(leaving.is_some_and(|process| process.no == by), "an owner that is gone opens nothing");
            return drop(result);
        }
        match result {
            Ok(ledger) => {
                self.counts.add("opened");
                let (handle, last) = (self.handle_of(by), ledger.last_confirmed());
                let properties = ledger.properties();
                let mut handle = handle;
                handle.is_terminating = ledger.state() == LedgerState::Terminated;
                let handle = self.model.opened(by, name, handle, last);
                let log = &self.model.logs[name];
                if let Some(list) = log.list.as_ref().filter(|_| !self.model.may_be_fenced(handle)) {
                    assert_eq!(*properties, list.properties, "the properties are those in the list");
                    assert_eq!(ledger.state() == LedgerState::Terminated, list.end.is_some());
                }
                self.ledgers.insert(handle, ledger);
                let process = self.processes.iter_mut().find(|process| process.no == by);
                process.expect("it is there").handles[name] = Some(handle);
            }
            Err(LedgerOpenError::Storage(error)) => {
                assert!(is_planted(&error), "opening failed: {error}");
                self.counts.add("opening failed");
            }
            Err(LedgerOpenError::Contended) => self.counts.add("opening contended"),
            Err(LedgerOpenError::AlreadyOpen) => self.counts.add("opening what is open"),
            Err(error) => panic!("opening failed: {error}"),
        }
    }

    fn came(&mut self, cursor: usize, result: Result<Vec<folio_ledger::Entry>, folio_ledger::ReadError>) {
        self.note(result.as_ref().map_or(3, |entries| entries.len() as u64) << 20 | cursor as u64);
        let Some(reader) = self.model.readers.get_mut(&cursor) else {
            return self.counts.add("read after the cursor was closed");
        };
        let handle = reader.handle;
        match result {
            Ok(entries) => {
                let numbers = &self.model.logs[self.model.handles[handle].name].numbers;
                let confirmed = numbers.behind(self.ledgers[&handle].last_confirmed());
                let of = |entry: &folio_ledger::Entry| {
                    let number = numbers.find(entry.position).expect("an entry that there is is read");
                    (number, entry.payload.len() as u64)
                };
                // At the begin of a ledger that is made in this very step it is where the one before ends.
                let place = numbers.of(self.cursors[&cursor].position()).min(confirmed);
                reader.came(&entries.iter().map(of).collect::<Vec<_>>(), confirmed, place);
                self.model.seen(handle, &entries);
                let first = entries.first().map_or(0, |entry| entry.position.ledger);
                let spans = entries.last().is_some_and(|entry| entry.position.ledger != first);
                self.counts.add_many("reads of several ledgers", spans.into());
                self.counts.add_many("entries read", entries.len() as u64);
                if entries.is_empty() {
                    self.counts.add("reads of nothing");
                }
                self.held.push_back(entries);
            }
            Err(error) => {
                assert!(reader.reading.take().is_some(), "a read is told once");
                let is_gone = error == folio_ledger::ReadError::Closed && reader.marks.borrow().is_going;
                let what =
                    if is_gone { "read: of no cursor" } else { self.model.read_failed(handle, &error) };
                self.counts.add(what);
            }
        }
    }
}
