//! Deleting a whole managed ledger.
//!
//! The writer first marks the record as deleted, then deletes the ledgers, and finally removes the metadata.
//! If that takes several commits, the record goes last, so that the deletion can be
//! [finished](crate::LedgerFactory::finish_deletion) after a crash.

use std::collections::VecDeque;

use folio_log::storage::callback::Done;
use folio_sync::unwind::contained;
use folio_sync::{Arc, Mutex};
use folio_turn::Turn;

use super::LedgerWriter;
use super::delete::{TOTAL_BACKOFF, delete_ledger_then};
use super::metadata_op::MetadataOp;
use crate::cursor::cursor_key_prefix;
use crate::error::LedgerError;
use crate::managed::batching::{CommitBatch, key_deletion};
use crate::managed::record_key;
use crate::managed::state::{LedgerState, StateEvent};
use crate::managed::stores::DELETE_BATCH;
use crate::storage::{Change, Expected, StoreError};

impl LedgerWriter {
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

        // Concurrent deletions share the first one's commit.
        if self.lifecycle.delete_waiters.len() == 1 {
            self.enqueue_metadata_op(turn, MetadataOp::Delete);
        }
    }

    /// Starts deleting the ledgers if the record was marked as deleted. Otherwise fails the deletion.
    pub(super) fn on_marked_deleted(&mut self, turn: &Turn<Self>, result: Result<(), StoreError>) {
        if let Err(error) = result {
            return self.finish_delete(Err(error));
        }

        if let Some(cache) = self.core.cache_slot.get() {
            let _removed = cache.clear();
        }

        let record = &self.metadata_writer.record;
        let listed = record.ledgers.iter().map(|listed| &listed.ledger);
        let unlisted = self.unlisted.iter().flat_map(|unlisted| &unlisted.0);
        let ledgers = record.garbage.iter().chain(unlisted).chain(listed).copied().collect();
        self.delete_ledgers(turn, ledgers);
    }

    /// Deletes ledgers in batches, so that they do not fill the store's queue.
    fn delete_ledgers(&mut self, turn: &Turn<Self>, mut batch: Vec<i64>) {
        let rest = batch.split_off(batch.len().min(DELETE_BATCH));
        let timeout = self.options.metadata_timeout.saturating_add(TOTAL_BACKOFF);
        let request_id = self.begin_request(turn, timeout, move |writer, _| {
            writer.finish_delete(Err(StoreError::Failed(format!(
                "deleting the ledgers timed out after {timeout:?}"
            ))));
        });

        // The number of unfinished deletions, and the last error among the finished ones.
        let progress = Arc::new(Mutex::new((batch.len(), Ok(()))));
        let done = self.store_callback(turn, move |writer, turn, result| match result {
            _ if !writer.is_current_request(request_id) => {}
            Ok(()) if !rest.is_empty() => writer.delete_ledgers(turn, rest),
            result => writer.on_ledgers_deleted(turn, result),
        });
        let done = Arc::new(Mutex::new(Some(done)));

        for ledger in batch {
            let progress = Arc::clone(&progress);
            let done = Arc::clone(&done);
            delete_ledger_then(&self.core, self.metadata_writer.record.epoch, ledger, move |deleted| {
                let mut progress = progress.lock();
                progress.0 -= 1;
                if deleted.is_err() {
                    progress.1 = deleted;
                }
                let is_last = progress.0 == 0;
                let result = progress.1.clone();
                drop(progress);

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

        let timeout = self.options.metadata_timeout;
        let request_id = self.begin_request(turn, timeout, move |writer, _| {
            writer.finish_delete(Err(StoreError::Failed(format!(
                "listing the cursors timed out after {timeout:?}"
            ))));
        });

        let done = self.store_callback(turn, move |writer, turn, keys: Result<Vec<_>, _>| match keys {
            _ if !writer.is_current_request(request_id) => {}
            Ok(keys) => writer.delete_metadata(turn, keys),
            Err(error) => writer.finish_delete(Err(error)),
        });

        // List the stored cursors, because a creation that was reported as failed may have been applied.
        let prefix = cursor_key_prefix(self.metadata_writer.record.id);
        contained(|| self.core.metadata.list(&prefix, done));
    }

    /// Deletes the pages of the ledger list, the given cursor keys and the record, in that order.
    ///
    /// The cursor keys are sorted, which puts the fences after the heads that they protect.
    fn delete_metadata(&mut self, turn: &Turn<Self>, cursor_keys: Vec<(String, u64)>) {
        let record = &self.metadata_writer.record;
        let mut changes: VecDeque<_> = record.ledgers.delete_all_pages(record.id).collect();
        changes.extend(cursor_keys.into_iter().map(|(key, _)| key_deletion(key)));

        // The version check protects a record that another owner has written in the meantime. The other keys
        // need none, because they contain an ID that is never used again.
        let expected = self.metadata_writer.version().map_or(Expected::Absent, Expected::Version);
        changes.push_back(Change { expected, ..key_deletion(record_key(&self.core.name)) });
        self.commit_deletions(turn, changes);
    }

    fn commit_deletions(&mut self, turn: &Turn<Self>, mut remaining: VecDeque<Change>) {
        let changes = CommitBatch::take(self.core.metadata.limits(), &mut remaining);
        let timeout = self.options.metadata_timeout;
        let request_id = self.begin_request(turn, timeout, move |writer, _| {
            writer.finish_delete(Err(StoreError::Failed(format!(
                "deleting the metadata timed out after {timeout:?}"
            ))));
        });

        let done = self.store_callback(turn, move |writer, turn, result: Result<Vec<_>, _>| match result {
            _ if !writer.is_current_request(request_id) => {}
            Ok(_) if remaining.is_empty() => writer.finish_delete(Ok(())),
            Ok(_) => writer.commit_deletions(turn, remaining),
            // The commit may have been applied despite the error.
            Err(error) => writer.verify_deleted(turn, error),
        });
        contained(|| self.core.metadata.commit(changes, done));
    }

    fn verify_deleted(&mut self, turn: &Turn<Self>, commit_error: StoreError) {
        let error = commit_error.clone();
        let request_id = self.begin_request(turn, self.options.metadata_timeout, move |writer, _| {
            writer.finish_delete(Err(error));
        });

        let done = self.store_callback(turn, move |writer, _, found: Result<Option<_>, _>| {
            if writer.is_current_request(request_id) {
                writer.finish_delete(if matches!(found, Ok(None)) { Ok(()) } else { Err(commit_error) });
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
