//! Deleting a whole managed ledger.
//!
//! The writer first marks the record as deleted, then deletes the ledgers, and finally removes the metadata.

use bytes::Bytes;
use folio_sync::unwind::contained;
use folio_sync::{Arc, Mutex};
use folio_turn::Turn;

use super::LedgerWriter;
use super::cursors::key_deletion;
use super::delete::{TOTAL_BACKOFF, delete_ledger_then};
use super::metadata_op::MetadataOp;
use crate::cursor::cursor_key_prefix;
use crate::done::Done;
use crate::error::LedgerError;
use crate::managed::record_key;
use crate::managed::state::{LedgerState, StateEvent};
use crate::managed::stores::DELETE_BATCH;
use crate::storage::{self, Expected, StoreError};

impl<T: Send + 'static> LedgerWriter<T> {
    /// Deletes the managed ledger with all its ledgers and cursors, then completes `done`.
    pub(crate) fn delete(&mut self, turn: &Turn<Self>, done: Done<(), LedgerError>) {
        if self.lifecycle.is_close_requested() {
            return done.complete(Err(self.rejection_error()));
        }
        if self.state == LedgerState::FencedForDeletion {
            self.lifecycle.delete_waiters.push(done);
        } else if self.transition(StateEvent::Delete) {
            self.abort_all(&LedgerError::Fenced);
            self.lifecycle.delete_waiters.push(done);
        } else {
            return done.complete(Err(self.rejection_error()));
        }
        if self.lifecycle.delete_waiters.len() == 1 {
            self.enqueue_metadata_op(turn, MetadataOp::Delete);
        }
    }

    /// Starts deleting the ledgers if the record was marked as deleted. Otherwise fails the deletion.
    pub(super) fn on_marked_deleted(&mut self, turn: &Turn<Self>, result: Result<(), StoreError>) {
        if let Err(error) = result {
            return self.finish_delete(Err(error));
        }
        if let Some(entries) = self.core.entry_cache.get() {
            let _removed = entries.clear();
        }
        let record = &self.metadata_writer.record;
        let listed = record.ledgers.iter().map(|listed| &listed.ledger);
        let all = record.garbage.iter().chain(&self.unlisted).chain(listed).copied().collect();
        self.delete_ledgers(turn, all);
    }

    /// Deletes ledgers in batches, so that they do not fill the store's queue.
    fn delete_ledgers(&mut self, turn: &Turn<Self>, mut batch: Vec<i64>) {
        let rest = batch.split_off(batch.len().min(DELETE_BATCH));
        let most = self.options.metadata_timeout.saturating_add(TOTAL_BACKOFF);
        let asked = self.begin_request(turn, most, move |owner, _| {
            owner.finish_delete(Err(StoreError::Failed(format!(
                "deleting the ledgers timed out after {most:?}"
            ))));
        });
        let left = Arc::new(Mutex::new((batch.len(), Ok(()))));
        let done = self.store_callback(turn, move |owner, turn, result| match result {
            _ if !owner.is_current_request(asked) => {}
            Ok(()) if !rest.is_empty() => owner.delete_ledgers(turn, rest),
            result => owner.on_ledgers_deleted(turn, result),
        });
        let done = Arc::new(Mutex::new(Some(done)));
        for ledger in batch {
            let (left, done) = (Arc::clone(&left), Arc::clone(&done));
            delete_ledger_then(&self.core, self.metadata_writer.record.epoch, ledger, move |deleted| {
                let mut left = left.lock();
                left.0 -= 1;
                if deleted.is_err() {
                    left.1 = deleted;
                }
                let (is_last, result) = (left.0 == 0, left.1.clone());
                drop(left);
                let done = if is_last { done.lock().take() } else { None };
                if let Some(done) = done {
                    done.complete(result);
                }
            });
        }
    }

    fn on_ledgers_deleted(&mut self, turn: &Turn<Self>, result: Result<(), StoreError>) {
        if let Err(error) = result {
            return self.finish_delete(Err(error));
        }
        let most = self.options.metadata_timeout;
        let asked = self.begin_request(turn, most, move |owner, _| {
            owner.finish_delete(Err(StoreError::Failed(format!(
                "listing the cursors timed out after {most:?}"
            ))));
        });
        let done = self.store_callback(turn, move |owner, turn, kept: Result<Vec<_>, _>| match kept {
            _ if !owner.is_current_request(asked) => {}
            Ok(kept) => owner.delete_metadata(turn, kept),
            Err(error) => owner.finish_delete(Err(error)),
        });
        // List the stored cursors, because a creation that was reported as failed may have been applied.
        let cursors = cursor_key_prefix(self.metadata_writer.record.id);
        contained(|| self.core.metadata.list(&cursors, done));
    }

    /// Deletes the record, the pages of the ledger list and the given cursor keys in one commit.
    fn delete_metadata(&mut self, turn: &Turn<Self>, cursors: Vec<(String, u64)>) {
        // The version check protects a record that another owner has written in the meantime.
        let expected = self.metadata_writer.version().map_or(Expected::Absent, Expected::Version);
        let mut changes =
            vec![storage::Change { key: record_key(&self.core.name), expected, value: None::<Bytes> }];
        changes.extend(cursors.into_iter().map(|(key, _)| key_deletion(key)));
        changes.extend(self.metadata_writer.record.ledgers.delete_all_pages(self.metadata_writer.record.id));
        let most = self.options.metadata_timeout;
        let asked = self.begin_request(turn, most, move |owner, _| {
            owner.finish_delete(Err(StoreError::Failed(format!(
                "deleting the metadata timed out after {most:?}"
            ))));
        });
        let done = self.store_callback(turn, move |owner, turn, gone: Result<Vec<_>, _>| match gone {
            _ if !owner.is_current_request(asked) => {}
            Ok(_) => owner.finish_delete(Ok(())),
            // The commit may have been applied despite the error.
            Err(error) => owner.verify_deleted(turn, error),
        });
        contained(|| self.core.metadata.commit(changes, done));
    }

    fn verify_deleted(&mut self, turn: &Turn<Self>, why: StoreError) {
        let error = why.clone();
        let asked = self.begin_request(turn, self.options.metadata_timeout, move |owner, _| {
            owner.finish_delete(Err(error))
        });
        let done = self.store_callback(turn, move |owner, _, found: Result<Option<_>, _>| {
            if owner.is_current_request(asked) {
                owner.finish_delete(if matches!(found, Ok(None)) { Ok(()) } else { Err(why) });
            }
        });
        contained(|| self.core.metadata.get(&record_key(&self.core.name), done));
    }

    /// Completes all pending `delete` calls with `result`.
    pub(super) fn finish_delete(&mut self, result: Result<(), StoreError>) {
        self.clear_request();
        let result = result.map_err(LedgerError::Storage);
        for done in self.lifecycle.delete_waiters.drain(..) {
            done.complete(result.clone());
        }
    }
}
