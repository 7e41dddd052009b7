//! Batches: sent, confirmed and told in order.

use std::time::Duration;

use folio_sync::time::Instant;
use folio_sync::unwind::{contained, drop_all, for_each_contained};
use folio_sync::{Arc, step};
use folio_turn::Turn;

use super::Owner;
use crate::append::tell_appended;
use crate::cursor::CursorCore;
use crate::error::AppendError;
use crate::managed::line::{Batch, Sending, look};
use crate::managed::state::{Cause, LedgerState};
use crate::storage::{Append, Done, StoreError};

/// What becomes of a batch.
enum Verdict {
    Confirm,
    Refuse(AppendError),
    /// The ledger took it badly: another one is to have it, and what is behind it.
    SendAgain(StoreError),
}

impl<T: Send + 'static> Owner<T> {
    /// Gives the store the next batch.
    pub(super) fn send(&mut self, turn: &Turn<Self>, sending: Sending) {
        let Sending { number, generation, payloads, bytes } = sending;
        let segment = &self.rolling.segment;
        let append = Append {
            ledger: segment.ledger,
            epoch: self.register.record.epoch,
            first: self.sent - segment.base,
            entries: payloads,
        };
        self.sent += count(append.entries.len());
        self.sent_bytes += bytes;
        let (turn, line, worker) = (turn.clone(), Arc::clone(&self.line), Arc::clone(&self.core.worker));
        if self.options.append_timeout.is_some() && self.append_alarm.is_none() {
            self.set_append_alarm(&turn);
        }
        let done = Done::new(move |answer: Result<_, StoreError>| {
            line.lock().answered(number, generation, answer.map(|_| ()));
            look(&turn, &*worker);
        });
        // A panic drops the completion, which is an answer.
        step!("ledger.append", contained(|| self.core.log.append(append, done)));
    }

    /// Puts a batch into the cache, if somebody will read it.
    fn cache(&mut self, batch: &mut Batch<T>, now: Instant) {
        let active = &self.core.active;
        if !active.worth_caching(now) {
            return;
        }
        let first = self.rolling.segment.position(self.confirmed);
        let (ledger, expected) = (first.ledger, active.len());
        let entries = (first.entry..).zip(batch.payloads.drain(..));
        let entries = entries.map(|(entry, payload)| ((ledger, entry), payload, expected));
        // What was not taken over is read from storage.
        let inserter = self.inserter.get_or_insert_with(|| self.core.entries().inserter());
        inserter.insert_batch(entries, now);
    }

    /// What becomes of a batch that was answered so.
    fn verdict(&mut self, answer: Result<(), StoreError>) -> Verdict {
        let is_refused = self.refused;
        match answer {
            Ok(()) if !is_refused => Verdict::Confirm,
            Err(error @ (StoreError::Full | StoreError::Busy | StoreError::TooManyFiles)) => {
                if error == StoreError::Full {
                    self.store_is_full();
                }
                self.refused = true;
                Verdict::Refuse(AppendError::Storage(error))
            }
            Err(StoreError::OutOfOrder { .. }) if is_refused => {
                Verdict::Refuse(AppendError::Storage(StoreError::Full))
            }
            Err(StoreError::Fenced { .. }) => {
                self.fence();
                Verdict::Refuse(AppendError::Fenced)
            }
            _ if !self.state.takes_appends() => {
                // No other ledger comes to take it. What was sent behind it is not in the place that it would be told, whatever the store answers: that fails, too.
                self.line.lock().send_again();
                Verdict::Refuse(self.no_appends())
            }
            Ok(()) => {
                let why = "it kept what was behind an entry that it had refused";
                Verdict::SendAgain(StoreError::Failed(why.to_owned()))
            }
            Err(error) => Verdict::SendAgain(error),
        }
    }

    /// Confirms a batch and tells everybody.
    pub(super) fn settle(&mut self, mut batch: Batch<T>, answer: Result<(), StoreError>) {
        match self.verdict(answer) {
            Verdict::Confirm => {}
            Verdict::Refuse(error) => return self.refuse(batch, &error),
            Verdict::SendAgain(error) => {
                self.line.lock().put_back(batch);
                return self.write_failed(error);
            }
        }
        let now = self.now();
        let (len, bytes) = (batch.len(), batch.payload_bytes());
        let first = self.rolling.segment.position(self.confirmed);
        contained(|| self.cache(&mut batch, now));
        self.confirmed += count(len);
        self.rolling.segment.add_bytes(bytes);
        self.rolling.failed_writes = 0;
        // Before anybody is told: who is can read the entries by any cursor.
        self.core.confirm(self.confirmed, &mut self.waiting);
        self.core.counts.appended(len as u64, bytes);
        // What was not cached.
        drop_all(batch.payloads.drain(..));
        tell_appended(&*self.sink, batch.tokens.drain(..), first, now);
        self.line.lock().settled(len, batch);
        for_each_contained(self.waiting.drain(..), |cursor| CursorCore::tell(&cursor));
    }

    /// Fails a batch that was not sent.
    pub(super) fn fail(&mut self, batch: Batch<T>) {
        let error = self.no_appends();
        self.refuse(batch, &error);
    }

    fn refuse(&mut self, mut batch: Batch<T>, error: &AppendError) {
        let (now, len) = (self.now(), batch.len());
        self.stop.set(true);
        self.core.counts.failed_appends.add(len as u64);
        drop_all(batch.payloads.drain(..));
        for_each_contained(batch.tokens.drain(..), |token| {
            self.sink.appended(token, Err(error.clone()), now)
        });
        self.line.lock().settled(len, batch);
    }

    /// Why nothing is appended now.
    fn no_appends(&self) -> AppendError {
        match self.state {
            LedgerState::Terminated => AppendError::Terminated,
            LedgerState::Fenced | LedgerState::FencedForDeletion => AppendError::Fenced,
            LedgerState::Closed => AppendError::Closed,
            state if state.takes_appends() && self.ending.is_late() => AppendError::Closed,
            state if state.takes_appends() => AppendError::Stopped,
            _ => {
                AppendError::Storage(self.rolling.failure.as_deref().cloned().unwrap_or(StoreError::Dropped))
            }
        }
    }

    /// What is sent and not settled goes to the next ledger.
    fn write_failed(&mut self, error: StoreError) {
        self.core.counts.failed_batches.add(1);
        self.rolling.failure = Some(Box::new(error));
        self.rolling.failed_writes += 1;
        self.line.lock().send_again();
        self.sent = self.confirmed;
        self.refused = false;
        // A roll that is on its way already has what comes again, too.
        self.go(Cause::Roll);
    }

    /// Looks when the first append that is on its way has had its time.
    fn set_append_alarm(&mut self, turn: &Turn<Self>) {
        let Some(most) = self.options.append_timeout else { return };
        let since = self.line.lock().waits_since();
        let waited = since.map_or(Duration::ZERO, |since| self.now().since(since));
        self.append_alarm = self.alarm(turn, most.saturating_sub(waited), move |owner, turn| {
            owner.append_alarm = None;
            // With the next one that is sent it is set again.
            let Some(since) = owner.line.lock().waits_since() else { return };
            if owner.now().since(since) < most {
                owner.set_append_alarm(turn);
            } else if owner.state.takes_appends() {
                owner.write_failed(StoreError::Failed(format!("an append was not answered within {most:?}")));
            } else {
                // No other ledger comes: those that gather are failed.
                owner.line.lock().send_again();
            }
        });
    }
}

/// How many, as entries are numbered.
fn count(len: usize) -> i64 {
    i64::try_from(len).expect("a batch has few entries")
}
