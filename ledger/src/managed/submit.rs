//! Hands appends from the calling threads to the ledger's worker.

use bytes::Bytes;
use folio_executor::{BatchingExecutor, Builder, Handler};
use folio_log::storage::callback::Done;
use folio_log::unstable::{Epoch, Failures};
use folio_sync::atomic::{AtomicBool, Ordering};
use folio_sync::unwind::contained;
use folio_sync::{Arc, OnceLock, RejectReason, Rejected, SerialExecutor};

use super::state::LedgerState;
use super::write_queue::{TypedBatch, WriterHandle};
use crate::append::{AppendRejecter, AppendRequest, rejection_error};
use crate::error::{AppendError, LedgerError};

/// How appends are handed to the ledger's worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Handover {
    /// Submits many appends in one job.
    Batched {
        /// The maximum number of appends in a batch. 0 or 1 is equivalent to [`Single`](Self::Single).
        items: usize,
        /// The maximum payload size of a batch of several appends, in bytes. 0 means no limit.
        bytes: u64,
    },
    /// Runs each append in a job of its own, as a batch of one. Intended as a baseline for benchmarks.
    Single,
}

impl Default for Handover {
    /// Returns [`Batched`](Self::Batched) with limits of 1,024 appends and 5 MiB.
    fn default() -> Self {
        Self::Batched { items: 1_024, bytes: 5 << 20 }
    }
}

/// The append executor. Its queue uses small blocks, because every managed ledger that has been written to
/// keeps one allocated.
type Executor<T> = BatchingExecutor<AppendRequest<T>, 32>;

/// Submits appends to the worker.
pub(crate) struct AppendSubmitter<T: Send + 'static> {
    pub(crate) writer: WriterHandle,
    pub(crate) rejecter: AppendRejecter<T>,
    worker: Arc<dyn SerialExecutor>,
    max_queued: usize,
    /// The maximum number of appends in a batch. As wide as the executor's own limit.
    max_items: u32,
    /// The maximum payload size of a batch of several appends, or 0 for no limit.
    max_bytes: u64,
    /// Created on first use.
    executor: OnceLock<Executor<T>>,
    /// Whether the managed ledger's close has begun.
    is_closing: AtomicBool,
    /// Whether the close has begun because the handle was dropped, so that nobody receives its result.
    pub(crate) is_abandoned: AtomicBool,
}

impl<T: Send + 'static> AppendSubmitter<T> {
    /// Creates a submitter. `max_queued` must come from validated options.
    pub(crate) fn new(
        handover: Handover,
        max_queued: usize,
        worker: Arc<dyn SerialExecutor>,
        writer: WriterHandle,
        rejecter: AppendRejecter<T>,
    ) -> Self {
        let (max_items, max_bytes) = match handover {
            Handover::Batched { items, bytes } => (u32::try_from(items.max(1)).unwrap_or(u32::MAX), bytes),
            Handover::Single => (1, 0),
        };

        Self {
            writer,
            rejecter,
            worker,
            max_queued,
            max_items,
            max_bytes,
            executor: OnceLock::new(),
            is_closing: AtomicBool::new(false),
            is_abandoned: AtomicBool::new(false),
        }
    }

    /// Returns the epoch of a new append, or its error if its caller may be unaware of a failure.
    #[inline]
    pub(crate) fn admit(&self) -> Result<Epoch, AppendError> {
        let AppendRejecter { failures, stop, .. } = &self.rejecter;
        failures
            .admit()
            .map_err(|cause| if stop.is_set() { AppendError::Stopped } else { cause.for_later_append() })
    }

    /// Accepts appends again, and clears the failures of earlier appends whose futures were dropped.
    pub(crate) fn resume(&self, done: Done<LedgerState, LedgerError>) {
        if self.rejecter.sink.token_to_promise().is_none() {
            return self.writer.post(&*self.worker, |writer, _| done.complete(Ok(writer.resume_appends())));
        }

        let resume = Failures::begin_resume(&self.rejecter.failures);
        let writer = self.writer.clone();
        let worker = Arc::clone(&self.worker);
        self.flush(move || {
            writer.post(&*worker, |writer, _| {
                let state = writer.resume_appends();
                resume.finish();
                done.complete(Ok(state));
            });
        });
    }

    pub(crate) fn begin_close(&self) {
        // Relaxed: the flag publishes no data. Closing the executor orders it before any refusal.
        self.is_closing.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_closing(&self) -> bool {
        // Relaxed: see `begin_close`.
        self.is_closing.load(Ordering::Relaxed)
    }

    /// Fails an append that was not accepted.
    #[cold]
    pub(crate) fn refuse(&self, payload: Bytes, token: T, error: &AppendError) {
        if self.is_closing() {
            self.rejecter.refuse_after_close(payload, token);
        } else {
            self.rejecter.refuse(payload, token, error);
        }
    }

    #[inline]
    fn executor(&self) -> &Executor<T> {
        self.executor.get_or_init(|| self.build_executor())
    }

    fn build_executor(&self) -> Executor<T> {
        let rejecter = self.rejecter.clone();
        let appender = Appender::new(self.writer.clone(), self.rejecter.clone());
        let mut builder =
            Builder::handled_by(appender).max_items(self.max_items as usize).max_queued(self.max_queued);
        if self.max_bytes > 0 {
            builder = builder
                .max_weight(self.max_bytes)
                .weigh(|request: &AppendRequest<T>| request.payload.len() as u64);
        }

        let built =
            builder.on_rejected(move |Rejected { value: request, reason }: Rejected<AppendRequest<T>>| {
                let AppendRequest { payload, token, started } = request;
                contained(|| drop(payload));
                reject_accepted(&rejecter, vec![token], started, &rejection_error(reason));
            });
        built.build(Arc::clone(&self.worker)).expect("the ledger's options are valid")
    }

    #[inline]
    pub(crate) fn submit(&self, request: AppendRequest<T>) {
        if let Err(rejected) = self.executor().submit(request) {
            self.refuse(rejected.value.payload, rejected.value.token, &rejection_error(rejected.reason));
        }
    }

    /// Submits `requests` in order and leaves the vector empty.
    pub(crate) fn submit_all(&self, requests: &mut Vec<AppendRequest<T>>) {
        if requests.is_empty() {
            return;
        }

        if let Err(reason) = self.executor().submit_all(requests) {
            for request in requests.drain(..) {
                self.refuse(request.payload, request.token, &rejection_error(reason));
            }
        }
    }

    /// Returns the number of pending appends, whether queued or in flight to the store.
    pub(crate) fn queued(&self) -> usize {
        // Read the executor's count first, so that no append is missed: each one enters the write queue
        // before it leaves that count.
        let queued = self.executor.get().map_or(0, BatchingExecutor::queued);
        queued + self.writer.pending_entries()
    }

    /// Stops accepting appends, and calls `done` once the accepted ones have completed.
    pub(crate) fn close(&self, done: impl FnOnce() + Send + 'static) {
        self.executor().close();
        self.flush(done);
    }

    /// Calls `done` once all earlier appends have completed.
    pub(crate) fn flush(&self, done: impl FnOnce() + Send + 'static) {
        let writer = self.writer.clone();
        let worker = Arc::clone(&self.worker);
        let callback = move || writer.flush(&*worker, done);
        match self.executor.get() {
            Some(executor) => executor.flush_with(callback),
            None => callback(),
        }
    }
}

/// Fails appends that were accepted but have not reached the write queue, and those that follow them.
fn reject_accepted<T: 'static>(
    rejecter: &AppendRejecter<T>,
    tokens: Vec<T>,
    started: Epoch,
    error: &AppendError,
) {
    let receipts = rejecter.record(tokens.len(), error, started);
    let has_cause = rejecter.failures.cause_since(started).is_some();
    if rejecter.stop.leaves_gap_after(error, has_cause, &receipts) {
        rejecter.failures.fail_started(error);
    }
    rejecter.reject(tokens, error, receipts);
}

/// Collects appends into batches for the write queue. Runs on the ledger's worker.
pub(crate) struct Appender<T: Send + 'static> {
    writer: WriterHandle,
    rejecter: AppendRejecter<T>,
    batch: TypedBatch<T>,
}

impl<T: Send + 'static> Appender<T> {
    pub(crate) fn new(writer: WriterHandle, rejecter: AppendRejecter<T>) -> Self {
        Self { writer, rejecter, batch: TypedBatch::default() }
    }

    /// Moves the entries of the batch to the write queue, or fails them if that is full.
    fn submit_batch(&mut self) {
        if let Err(batch) = self.writer.submit_batch(&mut self.batch, &self.rejecter.sink) {
            let full = AppendError::Rejected(RejectReason::Full);
            let started = batch.started;
            reject_accepted(&self.rejecter, batch.into_tokens(), started, &full);
        }
    }
}

impl<T: Send + 'static> Handler<AppendRequest<T>> for Appender<T> {
    fn run(&mut self, request: AppendRequest<T>) {
        // The appends of a batch fail together, so no failure, flush or resume may lie between their starts.
        let is_new_epoch = self.batch.len() > 0 && self.batch.started != request.started;
        if is_new_epoch || !self.batch.can_fit_entry(request.payload.len(), self.writer.limits) {
            self.submit_batch();
        }

        self.batch.started = request.started;
        self.batch.push(request.payload, request.token);
    }

    fn batch_ended(&mut self) {
        self.submit_batch();
    }
}
