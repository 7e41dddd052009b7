//! Checks the events of each step against the model.

use folio_ledger::storage::StoreError;
use folio_ledger::{AppendError, LedgerError, LedgerOpenError, LedgerState};

use super::event::Event;
use super::process::Process;
use super::run::Run;

/// The coverage label and error text of each timeout that can fail an append.
const TIMEOUTS: [(&str, &str); 3] = [
    ("timeout: append", "an append timed out"),
    ("timeout: metadata", "a metadata request timed out"),
    ("timeout: ledger creation", "creating a ledger timed out"),
];

/// Returns whether fault injection can cause `error`.
pub(crate) fn is_injected(error: &StoreError) -> bool {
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
    /// Checks all queued events, the append futures and the cursors.
    pub(crate) fn check_events(&mut self) {
        self.check_events_with(None);
    }

    /// Like `check_events`, but also accepts events of `leaving`, which is crashing or shutting down.
    pub(crate) fn check_events_with(&mut self, leaving: Option<&Process>) {
        while let Some(event) = self.events.take() {
            self.check_event(event, leaving);
        }
        self.poll();
        self.check_cursors();
    }

    fn check_event(&mut self, event: Event, leaving: Option<&Process>) {
        if self.verbose {
            println!("{event:?}");
        }
        match event {
            Event::LedgerCreated { ledger } => {
                self.add_to_trace(ledger.cast_unsigned());
                self.counts.add("ledgers created");
                self.model.created(ledger);
            }
            Event::EntriesStored { ledger, first, ids } => {
                self.add_to_trace(ids[0] ^ first.cast_unsigned());
                self.model.appended(ledger, first, ids);
            }
            Event::LedgerDeleted { ledger } => {
                self.add_to_trace(!ledger.cast_unsigned());
                self.counts.add("ledgers deleted");
                self.model.ledger_deleted(ledger);
            }
            Event::LedgerLost { ledger } => self.model.lost(ledger),
            Event::Committed { process_id, name, record } => {
                self.add_to_trace(
                    record.as_ref().map_or(7, |new| new.epoch ^ (new.ledgers.len() as u64) << 8),
                );
                let committed = self.model.committed(process_id, name, record);
                self.counts.add_many("trims", committed.trimmed.into());
                self.counts.add_many("rollovers", committed.rolled.into());
                self.counts.add_many("opens committed", committed.opened.into());
            }
            Event::Opened { process_id, name, result } => self.opened(process_id, name, result, leaving),
            Event::AppendCompleted { id, result } => {
                self.add_to_trace(id << 1 | u64::from(result.is_ok()));
                let label = self.model.append_completed(id, &result);
                self.counts.add(label);
                if let Err(AppendError::Storage(StoreError::Failed(why))) = &result
                    && let Some(late) = TIMEOUTS.iter().find(|(_, says)| why.contains(says))
                {
                    self.counts.add(late.0);
                }
            }
            Event::Read { cursor, result } => self.read_completed(cursor, result),
            Event::CursorNotified { cursor } => {
                self.counts.add("cursors notified");
                if let Some(reader) = self.model.readers.get_mut(&cursor) {
                    let waits = std::mem::take(&mut reader.waits) | std::mem::take(&mut reader.may_be_woken);
                    reader.is_notification_due = false;
                    assert!(waits, "cursor {cursor} did not wait");
                }
            }
            event @ (Event::CursorWritten { .. }
            | Event::CursorOpened { .. }
            | Event::CursorDeleted { .. }
            | Event::CursorPersistCompleted { .. }
            | Event::Reset { .. }
            | Event::Replayed { .. }) => self.cursor_event(event),
            Event::Closed { handle, acks_to_persist, result } => {
                self.model.handles[handle].pending_calls -= 1;
                self.check_result(handle, &result);
                if result.is_ok() {
                    self.model.check_persisted(handle, &acks_to_persist);
                }
                self.counts.add(if result.is_ok() { "closed" } else { "closed with an error" });
                self.drop_handle(handle);
            }
            Event::Terminated { handle, result } => {
                self.model.handles[handle].pending_calls -= 1;
                if let Ok(end) = result {
                    self.counts.add("terminated");
                    self.model.terminated(handle, end);
                }
                self.check_result(handle, &result.map(|_| ()));
            }
            Event::Deleted { handle, result } => {
                self.model.handles[handle].pending_calls -= 1;
                self.check_result(handle, &result);
                self.counts.add(if result.is_ok() { "deleted" } else { "deletion failed" });
            }
            Event::PropertiesSet { handle, value, result } => {
                self.model.handles[handle].pending_calls -= 1;
                if result.is_ok() {
                    self.counts.add("properties written");
                    let log = &self.model.logs[self.model.handles[handle].name];
                    assert!(log.values.contains(&value), "`set_properties` succeeded without a commit");
                }
                self.check_result(handle, &result);
            }
            Event::AppendsResumed { handle, result } => {
                self.model.handles[handle].pending_calls -= 1;
                assert_ne!(result, Ok(LedgerState::WriteFailed), "resuming appends left the ledger failed");
                self.check_result(handle, &result.map(|_| ()));
            }
            Event::Flushed { handle, before } => {
                self.model.handles[handle].pending_calls -= 1;
                self.counts.add("flushes");
                let appends = self.model.appends.iter().take(usize::try_from(before).unwrap());
                let open =
                    appends.filter(|append| append.handle == handle && append.completions == 0).count();
                assert_eq!(open, 0, "a flush completed before an earlier append");
            }
            Event::ShutDown => self.counts.add("shutdowns completed"),
        }
    }

    /// Checks that an error returned by `handle` is expected in its current state.
    pub(crate) fn check_result(&self, handle: usize, result: &Result<(), LedgerError>) {
        let model = &self.model.handles[handle];
        let Err(error) = result else { return };
        let is_expected = match error {
            LedgerError::Fenced | LedgerError::Storage(StoreError::Fenced { .. }) => {
                self.model.may_be_fenced(handle)
            }
            LedgerError::Closed => model.is_closing,
            LedgerError::Terminated => true,
            LedgerError::Storage(StoreError::NoSuchLedger(ledger)) if self.model.lost.contains(ledger) => {
                true
            }
            LedgerError::Storage(error) => is_injected(error) || self.model.may_be_fenced(handle),
            _ => false,
        };
        assert!(is_expected || model.has_crashed, "handle {handle}: {error}");
    }

    fn opened(
        &mut self,
        process_id: usize,
        name: usize,
        result: Result<folio_ledger::ManagedLedger<super::event::Token>, LedgerOpenError>,
        leaving: Option<&Process>,
    ) {
        self.add_to_trace(result.is_ok().into());
        let process = self.processes.iter_mut().find(|process| process.id == process_id);
        if let Some(process) = process {
            process.opening[name] = false;
        } else {
            // The owner is leaving, so the managed ledger is not used.
            assert!(
                leaving.is_some_and(|process| process.id == process_id),
                "an open completed for a removed owner"
            );
            return drop(result);
        }
        match result {
            Ok(mut ledger) => {
                self.counts.add("opened");
                // A copy of a payload would not be counted.
                ledger.share_payloads();
                let (handle, last) = (self.new_handle(process_id), ledger.last_confirmed());
                let properties = ledger.properties();
                let mut handle = handle;
                handle.is_terminating = ledger.state() == LedgerState::Terminated;
                let handle = self.model.opened(process_id, name, handle, last);
                let log = &self.model.logs[name];
                if let Some(record) = log.record.as_ref().filter(|_| !self.model.may_be_fenced(handle)) {
                    assert_eq!(*properties, record.properties, "the properties differ from the record");
                    assert_eq!(ledger.state() == LedgerState::Terminated, record.end.is_some());
                }
                self.ledgers.insert(handle, ledger);
                let process = self.processes.iter_mut().find(|process| process.id == process_id);
                process.expect("the process is running").handles[name] = Some(handle);
            }
            Err(LedgerOpenError::Storage(error)) => {
                assert!(is_injected(&error), "opening failed: {error}");
                self.counts.add("opening failed");
            }
            Err(LedgerOpenError::Contended) => self.counts.add("opening contended"),
            Err(error) => panic!("opening failed: {error}"),
        }
    }

    fn read_completed(
        &mut self,
        cursor: usize,
        result: Result<Vec<folio_ledger::Entry>, folio_ledger::ReadError>,
    ) {
        self.add_to_trace(result.as_ref().map_or(3, |entries| entries.len() as u64) << 20 | cursor as u64);
        let Some(reader) = self.model.readers.get_mut(&cursor) else {
            return self.counts.add("read after the cursor was closed");
        };
        let handle = reader.handle;
        match result {
            Ok(entries) => {
                let offsets = &self.model.logs[self.model.handles[handle].name].offsets;
                let confirmed = offsets.offset_after(self.ledgers[&handle].last_confirmed());
                let offset_and_size = |entry: &folio_ledger::Entry| {
                    let number = offsets.find(entry.position).expect("the read returned a nonexistent entry");
                    (number, entry.payload.len() as u64)
                };
                // The start of a ledger created in this step counts as the end of the previous ledger.
                let read_offset = offsets.offset_of(self.cursors[&cursor].position()).min(confirmed);
                reader.check_read(
                    &entries.iter().map(offset_and_size).collect::<Vec<_>>(),
                    confirmed,
                    read_offset,
                );
                self.model.check_entries(handle, &entries);
                let first = entries.first().map_or(0, |entry| entry.position.ledger);
                let spans = entries.last().is_some_and(|entry| entry.position.ledger != first);
                self.counts.add_many("reads of several ledgers", spans.into());
                self.counts.add_many("entries read", entries.len() as u64);
                if entries.is_empty() {
                    self.counts.add("empty reads");
                }
                self.held.push_back(entries);
            }
            Err(error) => {
                assert!(reader.reading.take().is_some(), "a read completed twice");
                let is_cursor_deleted =
                    error == folio_ledger::ReadError::Closed && reader.cursor_state.borrow().is_deleting;
                let label = if is_cursor_deleted {
                    "read: cursor deleted"
                } else {
                    self.model.read_failed(handle, &error)
                };
                self.counts.add(label);
            }
        }
    }
}
