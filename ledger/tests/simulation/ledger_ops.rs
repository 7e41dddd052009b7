//! Random operations on managed ledgers: append, open, close, terminate, delete and others.

use std::collections::BTreeMap;

use folio_ledger::LedgerState;
use folio_sync::Arc;

use super::event::{Event, Token, set_next_promise_id};
use super::model::{Append, Outcome};
use super::run::Run;

impl Run {
    /// Returns a random open handle.
    pub(crate) fn random_handle(&mut self) -> Option<usize> {
        let all: Vec<_> = self.processes.iter().flat_map(|process| process.handles).flatten().collect();
        if all.is_empty() { None } else { Some(all[self.below(all.len())]) }
    }

    pub(crate) fn append(&mut self) {
        let Some(handle) = self.random_handle() else { return };
        let is_failed = self.ledgers[&handle].state() == LedgerState::WriteFailed;
        if is_failed && self.seed.happens(900) {
            // After a failure, appends fail until they are resumed. Resume once all pending ones have
            // completed.
            if self.model.handles[handle].pending_appends == 0 {
                self.resume_appends(handle);
            }
            return;
        }
        let max_count = if self.seed.happens(100) { 30 } else { 4 };
        let count = 1 + self.seed.below(max_count);
        for _ in 0..count {
            self.append_one(handle);
        }
        if self.seed.happens(50) {
            self.model.handles[handle].pending_calls += 1;
            let (before, events) = (self.model.appends.len() as u64, self.events.clone());
            self.ledgers[&handle]
                .flush()
                .on_complete(move |_| events.push(Event::Flushed { handle, before }));
        }
    }

    fn append_one(&mut self, handle: usize) {
        let (id, length) = (self.model.appends.len() as u64, self.below(60));
        self.model.appends.push(Append { handle, outcome: Outcome::Pending, completions: 0, length });
        self.model.handles[handle].pending_appends += 1;
        self.counts.add("appends");
        let process_id = self.model.handles[handle].process_id;
        let process =
            self.processes.iter().find(|process| process.id == process_id).expect("the process is running");
        let payload = process.live_payloads.payload(id, length);
        let ledger = &self.ledgers[&handle];
        if self.seed.happens(200) {
            set_next_promise_id(id);
            let future = ledger.append_future(payload);
            if self.seed.happens(300) {
                self.counts.add("futures dropped");
            } else {
                self.futures.push((id, future));
            }
        } else {
            ledger.append(payload, Token { id, promise: None });
        }
    }

    /// Opens managed ledger `name` in process `at`, or runs a random operation on it if it is open.
    pub(crate) fn operate_on_ledger(&mut self, at: usize, name: usize) {
        let Some(handle) = self.processes[at].handles[name] else {
            if !self.processes[at].opening[name] {
                self.counts.add("opens");
                self.processes[at].open(name);
            }
            return;
        };
        let (ledger, events) = (&self.ledgers[&handle], self.events.clone());
        let model = &mut self.model.handles[handle];
        let choice = self.seed.below(100);
        match choice {
            0..5 => {
                self.counts.add("closes");
                model.pending_calls += 1;
                // What is deleted after it was first asked may come too late.
                let is_first = !std::mem::replace(&mut model.is_closing, true);
                let acks_to_persist = if is_first { model.acks_to_persist() } else { Vec::new() };
                let done = move |result| events.push(Event::Closed { handle, acks_to_persist, result });
                ledger.close().on_complete(done);
            }
            5..10 => {
                self.counts.add("drops");
                self.counts.add_many("drops: appends in flight", u64::from(model.pending_appends > 0));
                self.drop_handle(handle);
            }
            10..20 if choice < 12 || (model.pending_appends > 1 && choice < 17) => {
                self.counts.add("terminates");
                model.is_terminating = true;
                model.pending_calls += 1;
                ledger
                    .terminate()
                    .on_complete(move |result| events.push(Event::Terminated { handle, result }));
            }
            20..50 if choice < 22 || ledger.state() == LedgerState::Terminated => {
                self.counts.add("deletions");
                model.is_deleting = true;
                model.pending_calls += 1;
                ledger.delete().on_complete(move |result| events.push(Event::Deleted { handle, result }));
            }
            30..35 => {
                self.counts.add("properties set");
                model.pending_calls += 1;
                let value = self.seed.draw().to_string();
                let properties = BTreeMap::from([("value".to_owned(), value.clone())]);
                let done = move |result| events.push(Event::PropertiesSet { handle, value, result });
                ledger.set_properties(properties).on_complete(done);
            }
            35..45 => ledger.trim(),
            45..46 => {
                self.counts.add("finishes");
                model.is_closing = true;
                ledger.finish();
            }
            48..60 if ledger.state() == LedgerState::Terminated => self.drop_handle(handle),
            60..80 if self.model.may_be_fenced(handle) => self.drop_handle(handle),
            80..100 => {
                self.counts.add("idle caches released");
                // The second call finds that nothing has happened since the first.
                ledger.release_idle_cache();
                ledger.release_idle_cache();
            }
            _ => {}
        }
    }

    /// Resumes appends after all failed ones have completed.
    fn resume_appends(&mut self, handle: usize) {
        self.model.handles[handle].failed = None;
        self.model.handles[handle].pending_calls += 1;
        self.counts.add("appends resumed");
        let events = self.events.clone();
        self.ledgers[&handle]
            .resume_appends()
            .on_complete(move |result| events.push(Event::AppendsResumed { handle, result }));
    }

    /// Drops a managed ledger, with its cursors.
    pub(crate) fn drop_handle(&mut self, handle: usize) {
        let (process_id, name) = (self.model.handles[handle].process_id, self.model.handles[handle].name);
        self.model.handles[handle].is_closing = true;
        if let Some(process) = self.processes.iter_mut().find(|process| process.id == process_id)
            && process.handles[name] == Some(handle)
        {
            process.handles[name] = None;
        }
        self.close_cursors(|other| other == handle);
        self.ledgers.remove(&handle);
    }
}

// A run is single-threaded, but the state that it shares with callbacks must be `Send` and `Sync`.
const _: fn() = || {
    fn shared<T: Send + Sync>() {}
    shared::<Arc<super::store_client::StoreClient>>();
};
