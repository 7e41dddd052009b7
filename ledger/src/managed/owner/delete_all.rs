//! A managed ledger is deleted: its record says so first, then its ledgers go, and what is kept of it last.

use bytes::Bytes;
use folio_sync::unwind::contained;
use folio_sync::{Arc, Mutex};
use folio_turn::Turn;

use super::Owner;
use super::change::Change;
use super::cursors::gone;
use super::delete::{MOST_TRIED, delete_and_tell};
use crate::cursor::keys_of;
use crate::done::Done;
use crate::error::LedgerError;
use crate::managed::key_of;
use crate::managed::state::{Cause, LedgerState};
use crate::managed::stores::DELETE_BATCH;
use crate::storage::{self, Expected, StoreError};

impl<T: Send + 'static> Owner<T> {
    /// Deletes all of it; `done` hears when it is gone.
    pub(crate) fn delete(&mut self, turn: &Turn<Self>, done: Done<(), LedgerError>) {
        if self.ending.is_expected() {
            return done.tell(Err(self.ended()));
        }
        if self.state == LedgerState::FencedForDeletion {
            self.ending.deleting.push(done);
        } else if self.go(Cause::Delete) {
            self.give_up(&LedgerError::Fenced);
            self.ending.deleting.push(done);
        } else {
            return done.tell(Err(self.ended()));
        }
        if self.ending.deleting.len() == 1 {
            self.change(turn, Change::Delete);
        }
    }

    /// That it is deleted is written, or is not; if so its ledgers go, and what is written last.
    pub(super) fn marked_deleted(&mut self, turn: &Turn<Self>, result: Result<(), StoreError>) {
        if let Err(error) = result {
            return self.deleted(Err(error));
        }
        if let Some(entries) = self.core.entries.get() {
            let _removed = entries.clear();
        }
        let record = &self.register.record;
        let listed = record.ledgers.iter().map(|listed| &listed.ledger);
        let all = record.garbage.iter().chain(&self.unlisted).chain(listed).copied().collect();
        self.delete_ledgers(turn, all);
    }

    /// Deletes ledgers in batches, so that they do not fill the store's queue.
    fn delete_ledgers(&mut self, turn: &Turn<Self>, mut batch: Vec<i64>) {
        let rest = batch.split_off(batch.len().min(DELETE_BATCH));
        let most = self.options.metadata_timeout.saturating_add(MOST_TRIED);
        let asked = self.expect(turn, most, move |owner, _| {
            owner.deleted(Err(StoreError::Failed(format!("the ledgers were not deleted within {most:?}"))));
        });
        let left = Arc::new(Mutex::new((batch.len(), Ok(()))));
        let done = self.answer(turn, move |owner, turn, result| match result {
            _ if !owner.is_expected(asked) => {}
            Ok(()) if !rest.is_empty() => owner.delete_ledgers(turn, rest),
            result => owner.ledgers_deleted(turn, result),
        });
        let done = Arc::new(Mutex::new(Some(done)));
        for ledger in batch {
            let (left, done) = (Arc::clone(&left), Arc::clone(&done));
            delete_and_tell(&self.core, self.register.record.epoch, ledger, move |deleted| {
                let mut left = left.lock();
                left.0 -= 1;
                if deleted.is_err() {
                    left.1 = deleted;
                }
                let (is_last, result) = (left.0 == 0, left.1.clone());
                drop(left);
                let done = if is_last { done.lock().take() } else { None };
                if let Some(done) = done {
                    done.tell(result);
                }
            });
        }
    }

    fn ledgers_deleted(&mut self, turn: &Turn<Self>, result: Result<(), StoreError>) {
        if let Err(error) = result {
            return self.deleted(Err(error));
        }
        let most = self.options.metadata_timeout;
        let asked = self.expect(turn, most, move |owner, _| {
            owner.deleted(Err(StoreError::Failed(format!("the cursors were not listed within {most:?}"))));
        });
        let done = self.answer(turn, move |owner, turn, kept: Result<Vec<_>, _>| match kept {
            _ if !owner.is_expected(asked) => {}
            Ok(kept) => owner.delete_last(turn, kept),
            Err(error) => owner.deleted(Err(error)),
        });
        // There may be some that were told not to be made.
        let cursors = keys_of(self.register.record.id);
        contained(|| self.core.metadata.list(&cursors, done));
    }

    /// Deletes what is written of it, with what is kept of its cursors.
    fn delete_last(&mut self, turn: &Turn<Self>, cursors: Vec<(String, u64)>) {
        // What another owner has made since stays.
        let expected = self.register.version().map_or(Expected::Absent, Expected::Version);
        let mut changes =
            vec![storage::Change { key: key_of(&self.core.name), expected, value: None::<Bytes> }];
        changes.extend(cursors.into_iter().map(|(key, _)| gone(key)));
        changes.extend(self.register.record.ledgers.delete_all_pages(self.register.record.id));
        let most = self.options.metadata_timeout;
        let asked = self.expect(turn, most, move |owner, _| {
            owner.deleted(Err(StoreError::Failed(format!("what was kept was not deleted within {most:?}"))));
        });
        let done = self.answer(turn, move |owner, turn, gone: Result<Vec<_>, _>| match gone {
            _ if !owner.is_expected(asked) => {}
            Ok(_) => owner.deleted(Ok(())),
            // Perhaps it is gone.
            Err(error) => owner.look_if_deleted(turn, error),
        });
        contained(|| self.core.metadata.commit(changes, done));
    }

    fn look_if_deleted(&mut self, turn: &Turn<Self>, why: StoreError) {
        let error = why.clone();
        let asked =
            self.expect(turn, self.options.metadata_timeout, move |owner, _| owner.deleted(Err(error)));
        let done = self.answer(turn, move |owner, _, found: Result<Option<_>, _>| {
            if owner.is_expected(asked) {
                owner.deleted(if matches!(found, Ok(None)) { Ok(()) } else { Err(why) });
            }
        });
        contained(|| self.core.metadata.get(&key_of(&self.core.name), done));
    }

    /// All is gone, or is not.
    pub(super) fn deleted(&mut self, result: Result<(), StoreError>) {
        self.forget_roll();
        let result = result.map_err(LedgerError::Storage);
        for done in self.ending.deleting.drain(..) {
            done.tell(result.clone());
        }
    }
}
