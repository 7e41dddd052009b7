//! What clients and readers do.

use std::collections::BTreeMap;

use folio_ledger::{Done, LedgerState};
use folio_sync::Arc;

use super::event::{Event, Token, next_promise};
use super::model::{Append, Fate};
use super::run::Run;

impl Run {
    /// One of the handles that are open.
    pub(crate) fn any_handle(&mut self) -> Option<usize> {
        let all: Vec<_> = self.processes.iter().flat_map(|process| process.handles).flatten().collect();
        if all.is_empty() { None } else { Some(all[self.below(all.len())]) }
    }

    pub(crate) fn append(&mut self) {
        let Some(handle) = self.any_handle() else { return };
        let is_failed = self.ledgers[&handle].state() == LedgerState::WriteFailed;
        if is_failed && self.seed.happens(900) {
            // What comes behind a failure fails, until all of that was told.
            if self.model.handles[handle].open == 0 {
                self.ready(handle);
            }
            return;
        }
        let most = if self.seed.happens(100) { 30 } else { 4 };
        let count = 1 + self.seed.below(most);
        for _ in 0..count {
            self.append_one(handle);
        }
        if self.seed.happens(50) {
            self.model.handles[handle].asked += 1;
            let (before, mail) = (self.model.appends.len() as u64, self.mail.clone());
            self.ledgers[&handle].flush(move || mail.post(Event::Flushed { handle, before }));
        }
    }

    fn append_one(&mut self, handle: usize) {
        let (id, length) = (self.model.appends.len() as u64, self.below(60));
        self.model.appends.push(Append { handle, fate: Fate::Open, told: 0, length });
        self.model.handles[handle].open += 1;
        self.counts.add("appends");
        let by = self.model.handles[handle].by;
        let process = self.processes.iter().find(|process| process.no == by).expect("it is alive");
        let payload = process.alive.of(id, length);
        let ledger = &self.ledgers[&handle];
        if self.seed.happens(200) {
            next_promise(id);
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

    /// What is done with a managed ledger as a whole.
    pub(crate) fn control(&mut self, at: usize, name: usize) {
        let Some(handle) = self.processes[at].handles[name] else {
            if !self.processes[at].opening[name] {
                self.counts.add("opens");
                self.processes[at].open(name);
            }
            return;
        };
        let (ledger, mail) = (&self.ledgers[&handle], self.mail.clone());
        let model = &mut self.model.handles[handle];
        let dice = self.seed.below(100);
        match dice {
            0..5 => {
                self.counts.add("closes");
                model.asked += 1;
                // What is deleted after it was first asked may come too late.
                let is_first = !std::mem::replace(&mut model.is_ending, true);
                let promised = if is_first { model.promised() } else { Vec::new() };
                let done = Done::new(move |result| mail.post(Event::Closed { handle, promised, result }));
                ledger.close(done);
            }
            5..10 => {
                self.counts.add("drops");
                self.counts.add_many("drops: appends in flight", u64::from(model.open > 0));
                self.drop_handle(handle);
            }
            10..20 if dice < 12 || (model.open > 1 && dice < 17) => {
                self.counts.add("terminates");
                model.is_terminating = true;
                model.asked += 1;
                ledger.terminate(Done::new(move |result| mail.post(Event::Terminated { handle, result })));
            }
            20..50 if dice < 22 || ledger.state() == LedgerState::Terminated => {
                self.counts.add("deletions");
                model.is_deleting = true;
                model.asked += 1;
                ledger.delete(Done::new(move |result| mail.post(Event::Deleted { handle, result })));
            }
            30..35 => {
                self.counts.add("properties set");
                model.asked += 1;
                let value = self.seed.draw().to_string();
                let properties = BTreeMap::from([("value".to_owned(), value.clone())]);
                let done = Done::new(move |result| mail.post(Event::Set { handle, value, result }));
                ledger.set_properties(properties, done);
            }
            35..45 => ledger.trim(),
            45..46 => {
                self.counts.add("finishes");
                model.is_ending = true;
                ledger.finish();
            }
            48..60 if ledger.state() == LedgerState::Terminated => self.drop_handle(handle),
            60..80 if self.model.may_be_fenced(handle) => self.drop_handle(handle),
            _ => {}
        }
    }

    /// All that failed was told: appends may be tried again.
    fn ready(&mut self, handle: usize) {
        self.model.handles[handle].failed = None;
        self.model.handles[handle].asked += 1;
        self.counts.add("ready after a failure");
        let mail = self.mail.clone();
        self.ledgers[&handle]
            .resume_appends(Done::new(move |result| mail.post(Event::Ready { handle, result })));
    }

    /// Drops a managed ledger, with its cursors.
    pub(crate) fn drop_handle(&mut self, handle: usize) {
        let (by, name) = (self.model.handles[handle].by, self.model.handles[handle].name);
        self.model.handles[handle].is_ending = true;
        if let Some(process) = self.processes.iter_mut().find(|process| process.no == by)
            && process.handles[name] == Some(handle)
        {
            process.handles[name] = None;
        }
        self.close_cursors(|of| of == handle);
        self.ledgers.remove(&handle);
    }
}

// Runs are on one thread; what they share with callbacks is of this kind.
const _: fn() = || {
    fn shared<T: Send + Sync>() {}
    shared::<Arc<super::session::Session>>();
};
