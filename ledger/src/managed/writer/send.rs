//! Sends batches to the store, then confirms them and reports their results in order.

use std::time::Duration;

use bytes::Bytes;
use folio_sync::time::Instant;
use folio_sync::unwind::{contained, drop_all, for_each_contained};
use folio_sync::{Arc, step};
use folio_turn::Turn;

use super::LedgerWriter;
use crate::cursor::CursorCore;
use crate::error::AppendError;
use crate::managed::sizes::{Checkpoint, SPACING_BYTES, SizeIndex};
use crate::managed::state::{LedgerState, StateEvent};
use crate::managed::write_queue::{OutgoingBatch, QueuedBatch, wake_writer};
use crate::storage::{Append, Done, StoreError};

/// A smaller batch is never hinted as uncached. A store may sort such records, for which it reads them.
const MIN_UNCACHED_BYTES: u64 = 16 << 10;
/// The backlog up to which a cursor is expected to find all its entries in the entry cache.
const MAX_TAILING_BYTES: u64 = 16 << 20;

/// How to handle a batch after the store has responded.
enum BatchOutcome {
    Confirm,
    Fail(AppendError),
    /// The write failed. This batch and all later ones are resent to a new ledger.
    Resend(StoreError),
    /// The store is busy. This batch and all later ones are resent to the same ledger after a delay.
    ResendLater,
}

impl LedgerWriter {
    /// Sends a batch to the current ledger in the store.
    pub(super) fn send_batch(&mut self, turn: &Turn<Self>, outgoing: OutgoingBatch) {
        let OutgoingBatch { sequence, generation, payloads, bytes } = outgoing;
        let span = &self.rollover.span;
        let append = Append {
            ledger: span.ledger,
            epoch: self.metadata_writer.record.epoch,
            first: self.send_offset - span.base,
            entries: payloads,
        };

        let is_uncached =
            bytes >= MIN_UNCACHED_BYTES && self.is_only_tailed(bytes / append.entries.len() as u64);
        self.send_offset += len_to_i64(append.entries.len());
        self.sent_bytes += bytes;

        let turn = turn.clone();
        let queue = Arc::clone(&self.queue);
        let worker = Arc::clone(&self.core.worker);
        if self.options.append_timeout.is_some() && self.append_timer.is_none() {
            self.set_append_timer(&turn);
        }

        let sent_at = self.now();
        let done = Done::new(move |result: Result<_, StoreError>| {
            queue.lock().record_result(sequence, generation, sent_at, result.map(|_| ()));
            wake_writer(&turn, &*worker);
        });

        // If the store panics, `done` is dropped, which completes it with an error.
        let log = &self.core.log;
        let send = || if is_uncached { log.append_uncached(append, done) } else { log.append(append, done) };
        step!("ledger.append", contained(send));
    }

    /// Returns `true` if every cursor is likely to read new entries from the entry cache.
    ///
    /// Backlogs are estimated from `entry_bytes`.
    fn is_only_tailed(&self, entry_bytes: u64) -> bool {
        let cursors = self.core.cursors.lock();
        let are_all_active = self.core.active_cursors.len() as usize >= cursors.durable.len().max(1);
        if !are_all_active {
            return false;
        }
        let Some(slowest) = cursors.min_first_unacked() else { return false };
        drop(cursors);

        let backlog_bytes =
            u64::try_from(self.send_offset - slowest).unwrap_or(0).saturating_mul(entry_bytes);
        backlog_bytes < MAX_TAILING_BYTES.min(self.core.cache_manager.options().budget)
    }

    /// Inserts a batch into the cache if a cursor is expected to read it.
    fn cache_batch(&mut self, batch: &mut QueuedBatch, now: Instant) {
        let active = &self.core.active_cursors;
        if !active.worth_caching(now) {
            return;
        }

        let first = self.rollover.span.position(self.confirmed);
        let ledger = first.ledger;
        let expected_reads = active.len();
        let entries = (first.entry..).zip(batch.payloads.drain(..));
        let entries = entries.map(move |(entry, payload)| ((ledger, entry), payload, expected_reads));

        // Entries that the cache rejects are read from storage.
        let inserter = self.inserter.get_or_insert_with(|| self.core.entry_cache().inserter());
        inserter.insert_batch(entries, now);
    }

    /// Releases the inserter's page, and then the cache if it is empty.
    pub(crate) fn release_cache(&mut self) {
        self.inserter = None;
        self.core.release_empty_cache();
    }

    /// Updates the writer for the store's response to a batch, and returns how to handle the batch.
    fn handle_append_result(&mut self, result: Result<(), StoreError>) -> BatchOutcome {
        let is_draining = self.is_draining_rejected;
        match result {
            Ok(()) if !is_draining => BatchOutcome::Confirm,
            Err(StoreError::Busy) if !is_draining && self.waits_out_outages() => BatchOutcome::ResendLater,
            Err(
                error @ (StoreError::Full
                | StoreError::Busy
                | StoreError::TooManyFiles
                | StoreError::TooManyLedgers),
            ) => {
                if error == StoreError::Full {
                    self.on_store_full();
                }
                self.is_draining_rejected = true;
                self.rollover.last_error = Some(Box::new(error.clone()));
                BatchOutcome::Fail(AppendError::Storage(error))
            }
            Err(StoreError::OutOfOrder { .. }) if is_draining => {
                // Report the rejection that caused the gap.
                let cause = self.rollover.last_error.as_deref().cloned();
                BatchOutcome::Fail(AppendError::Storage(cause.unwrap_or(StoreError::Full)))
            }
            Err(StoreError::Fenced { .. }) => {
                self.fence();
                BatchOutcome::Fail(AppendError::Fenced)
            }
            _ if !self.state.accepts_appends() => {
                // No new ledger will take this batch. Later batches would be reported with wrong positions,
                // so requeue them to fail too, whatever the store returns for them.
                self.queue.lock().requeue_in_flight();
                BatchOutcome::Fail(self.append_error())
            }
            Ok(()) => {
                let message = "a batch was stored although the preceding batch was rejected";
                BatchOutcome::Resend(StoreError::Failed(message.to_owned()))
            }
            Err(error) => BatchOutcome::Resend(error),
        }
    }

    /// Confirms, fails or requeues a batch according to the store's `result`.
    ///
    /// A confirmed batch is cached and made readable, then the sink and the waiting cursors are notified.
    pub(super) fn complete_batch(
        &mut self,
        turn: &Turn<Self>,
        mut batch: QueuedBatch,
        result: Result<(), StoreError>,
    ) {
        match self.handle_append_result(result) {
            BatchOutcome::Confirm => {}
            BatchOutcome::Fail(error) => return self.fail_batch(batch, &error),
            BatchOutcome::Resend(error) => {
                self.queue.lock().push_front(batch);
                return self.on_write_failed(error);
            }
            BatchOutcome::ResendLater => {
                self.queue.lock().push_front(batch);
                return self.resend_later(turn);
            }
        }

        let now = self.now();
        let len = batch.len();
        let bytes = batch.payload_bytes();
        let first = self.rollover.span.position(self.confirmed);
        let latency = now.since(batch.sent_at);
        let now_ms = self.wall_millis();
        self.record_append(&batch.payloads, latency, now_ms);

        // Cache before confirming, so that a cursor at the tail does not read the entries from storage.
        contained(|| self.cache_batch(&mut batch, now));
        self.confirmed += len_to_i64(len);
        self.rollover.span.add_bytes(bytes);
        self.rollover.failed_writes = 0;
        self.resume_age_timer(turn);

        // Confirm before notifying, so that a callback can read the entries through any cursor.
        self.core.confirm(self.confirmed, &mut self.cursors_to_notify);
        self.core.counters.record_append(len as u64, bytes);
        self.index_sizes(len_to_i64(len), bytes, now_ms);

        // Drop the payloads that were not cached.
        drop_all(batch.payloads.drain(..));
        batch.tokens.notify_appended(first, now);
        self.queue.lock().release_batch(len, batch);
        for_each_contained(self.cursors_to_notify.drain(..), |cursor| CursorCore::notify_reader(&cursor));

        self.trim_if_outgrown(turn, bytes);
    }

    /// Records the statistics and the time of a batch. This precedes its confirmation, so each entry has a time.
    fn record_append(&self, payloads: &[Bytes], latency: Duration, now_ms: u64) {
        let mut appends = self.core.appends.lock();
        let statistics = appends.get_or_insert_default();
        let previous_ms = statistics.last_append_ms;
        statistics.record(payloads, latency, now_ms);
        drop(appends);

        if now_ms != previous_ms {
            self.core.spans.lock().times.push(self.confirmed, now_ms);
        }
    }

    /// Adds checkpoints for the batch that was just confirmed, if it crosses a multiple of their spacing.
    fn index_sizes(&self, entries: i64, bytes: u64, time_ms: u64) {
        let total = self.core.counters.appended_bytes.get();
        if total / SPACING_BYTES == (total - bytes) / SPACING_BYTES {
            return;
        }

        let first = self.confirmed - self.core.counters.appended_entries.get().cast_signed();
        let mut spans = self.core.spans.lock();
        let sizes = spans.sizes.get_or_insert_with(|| Box::new(SizeIndex::new(first, time_ms)));
        if bytes >= SPACING_BYTES {
            // Keep a large batch apart from the small entries before it.
            sizes.push(Checkpoint { offset: self.confirmed - entries, bytes: total - bytes, time_ms });
        }
        sizes.push(Checkpoint { offset: self.confirmed, bytes: total, time_ms });
    }

    /// Fails a batch that was not sent.
    pub(super) fn fail_unsent_batch(&mut self, batch: QueuedBatch) {
        let mut error = match &batch.cause {
            Some(cause) if !self.rejects_appends() => AppendError::clone(cause).for_later_append(),
            _ => self.append_error(),
        };
        if batch.is_in_doubt && !error.is_outcome_unknown() {
            error = AppendError::Storage(StoreError::Dropped);
        }
        self.fail_batch(batch, &error);
    }

    fn fail_batch(&mut self, mut batch: QueuedBatch, error: &AppendError) {
        let now = self.now();
        let len = batch.len();
        self.stop.set(true);
        self.core.counters.failed_appends.add(len as u64);
        drop_all(batch.payloads.drain(..));

        // The records refuse new appends, and then those that have started are failed. Both steps precede the
        // notification, so that a retry does not fail too.
        let mut queue = self.queue.lock();
        let receipts = batch.tokens.record_failed(error, &queue.failures, batch.started);
        if self.stop.leaves_gap_after(error, batch.cause.is_some(), &receipts) {
            queue.fail_started(error);
        }
        drop(queue);

        batch.tokens.notify_failed(error, receipts, now);
        self.queue.lock().release_batch(len, batch);
    }

    /// Returns the error that appends fail with in the current state.
    fn append_error(&self) -> AppendError {
        match self.state {
            LedgerState::Terminated => AppendError::Terminated,
            LedgerState::Fenced | LedgerState::FencedForDeletion => AppendError::Fenced,
            LedgerState::Closed => AppendError::Closed,
            state if state.accepts_appends() && self.lifecycle.is_drain_timed_out() => AppendError::Closed,
            state if state.accepts_appends() => AppendError::Stopped,
            _ => AppendError::Storage(
                self.rollover.last_error.as_deref().cloned().unwrap_or(StoreError::Dropped),
            ),
        }
    }

    /// Requeues all in-flight batches and starts a rollover, so that they are resent to a new ledger.
    pub(super) fn on_write_failed(&mut self, error: StoreError) {
        self.core.counters.failed_batches.add(1);
        self.rollover.last_error = Some(Box::new(error));
        self.rollover.failed_writes += 1;

        self.queue.lock().requeue_in_flight();
        self.send_offset = self.confirmed;
        self.is_draining_rejected = false;

        // If a rollover is already in progress, its new ledger receives the requeued batches.
        self.transition(StateEvent::Roll);
    }

    /// Sets a timer for when the oldest in-flight batch reaches `append_timeout`.
    fn set_append_timer(&mut self, turn: &Turn<Self>) {
        let Some(timeout) = self.options.append_timeout else { return };
        let sent_at = self.queue.lock().oldest_sent_at();
        let elapsed = sent_at.map_or(Duration::ZERO, |sent_at| self.now().since(sent_at));

        self.append_timer = self.set_timer(turn, timeout.saturating_sub(elapsed), move |writer, turn| {
            writer.append_timer = None;
            // If nothing is in flight, the next send sets the timer again.
            let Some(sent_at) = writer.queue.lock().oldest_sent_at() else { return };
            if writer.now().since(sent_at) < timeout {
                writer.set_append_timer(turn);
            } else if writer.state.accepts_appends() {
                writer.on_write_failed(StoreError::Failed(format!("an append timed out after {timeout:?}")));
            } else {
                // No new ledger will be created, so the requeued batches fail.
                writer.queue.lock().requeue_in_flight();
            }
        });
    }
}

/// Converts a batch length to the type of entry offsets.
fn len_to_i64(len: usize) -> i64 {
    i64::try_from(len).expect("batch length should fit in i64")
}
