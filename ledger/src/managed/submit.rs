//! Hands appends from the calling threads to the ledger's worker.

use folio_executor::{BatchingExecutor, Builder, Handler};
use folio_sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use folio_sync::unwind::contained;
use folio_sync::{Arc, Job, OnceLock, RejectReason, Rejected, SerialExecutor};

use super::write_queue::{TypedBatch, WriterHandle};
use crate::append::{AppendRejecter, AppendRequest};
use crate::error::AppendError;

/// How appends are handed to the ledger's worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Handover {
    /// Submits many appends in one job.
    Batched {
        /// The maximum number of appends in a batch. 0 or 1 is equivalent to [`Single`](Self::Single).
        items: usize,
        /// The payload size, in bytes, at which a batch ends. 0 means no limit.
        bytes: u64,
    },
    /// Submits each append as a separate job. Intended as a baseline for benchmarks.
    ///
    /// The worker's other jobs wait for all appends queued before them. If the worker's queue is full,
    /// appends are rejected, and a flush or close proceeds without waiting for the queued jobs.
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
    mode: SubmitMode<T>,
}

enum SubmitMode<T: Send + 'static> {
    /// The executor is created on first use.
    Batched {
        /// As wide as the executor's own limit, so that it shares a word with the variant's tag.
        items: u32,
        bytes: u64,
        executor: OnceLock<Executor<T>>,
    },
    Single(Arc<SingleModeState>),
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
        let mode = match handover {
            Handover::Batched { items: items @ 2.., bytes } => {
                let items = u32::try_from(items).unwrap_or(u32::MAX);
                SubmitMode::Batched { items, bytes, executor: OnceLock::new() }
            }
            Handover::Batched { .. } | Handover::Single => SubmitMode::Single(Arc::default()),
        };

        Self { writer, rejecter, worker, max_queued, mode }
    }

    fn build_executor(&self, items: u32, bytes: u64) -> Executor<T> {
        let rejecter = self.rejecter.clone();
        let appender = Appender::new(self.writer.clone(), self.rejecter.clone());
        let mut builder = Builder::handled_by(appender).max_items(items as usize).max_queued(self.max_queued);
        if bytes > 0 {
            builder =
                builder.max_weight(bytes).weigh(|request: &AppendRequest<T>| request.payload.len() as u64);
        }

        let built = builder.on_rejected(move |rejected| rejecter.on_rejected(rejected));
        built.build(Arc::clone(&self.worker)).expect("the ledger's options are valid")
    }

    #[inline]
    pub(crate) fn submit(&self, request: AppendRequest<T>) {
        match &self.mode {
            SubmitMode::Batched { items, bytes, executor } => {
                let executor = executor.get_or_init(|| self.build_executor(*items, *bytes));
                if let Err(rejected) = executor.submit(request) {
                    self.rejecter.on_rejected(rejected);
                }
            }
            SubmitMode::Single(state) => self.submit_single(state, request),
        }
    }

    /// Submits `requests` in order and leaves the vector empty.
    pub(crate) fn submit_all(&self, requests: &mut Vec<AppendRequest<T>>) {
        if requests.is_empty() {
            return;
        }

        match &self.mode {
            SubmitMode::Batched { items, bytes, executor } => {
                let executor = executor.get_or_init(|| self.build_executor(*items, *bytes));
                if let Err(reason) = executor.submit_all(requests) {
                    for value in requests.drain(..) {
                        self.rejecter.on_rejected(Rejected { value, reason });
                    }
                }
            }
            SubmitMode::Single(state) => {
                for request in requests.drain(..) {
                    self.submit_single(state, request);
                }
            }
        }
    }

    /// Returns the number of pending appends, whether queued or in flight to the store.
    pub(crate) fn queued(&self) -> usize {
        // Read the executor's count first, so that no append is missed: each one enters the write queue
        // before it leaves that count.
        let queued = match &self.mode {
            SubmitMode::Batched { executor, .. } => executor.get().map_or(0, BatchingExecutor::queued),
            // Relaxed: the count publishes no other data.
            SubmitMode::Single(state) => state.queued.load(Ordering::Relaxed),
        };
        queued + self.writer.pending_entries()
    }

    /// Stops accepting appends, and calls `done` once the accepted ones have completed.
    pub(crate) fn close(&self, done: impl FnOnce() + Send + 'static) {
        match &self.mode {
            SubmitMode::Batched { items, bytes, executor } => {
                executor.get_or_init(|| self.build_executor(*items, *bytes)).close();
                self.flush(done);
            }
            SubmitMode::Single(state) => {
                let writer = self.writer.clone();
                let worker = Arc::clone(&self.worker);
                let state = Arc::clone(state);
                self.run_after_queued(move || {
                    // Relaxed: only the worker accesses the flag, unless it rejects this job.
                    state.is_closed.store(true, Ordering::Relaxed);
                    writer.flush(&*worker, done);
                });
            }
        }
    }

    /// Calls `done` once all earlier appends have completed.
    pub(crate) fn flush(&self, done: impl FnOnce() + Send + 'static) {
        let writer = self.writer.clone();
        let worker = Arc::clone(&self.worker);
        let callback = move || writer.flush(&*worker, done);
        match &self.mode {
            SubmitMode::Batched { executor, .. } => match executor.get() {
                Some(executor) => executor.flush_with(callback),
                None => callback(),
            },
            SubmitMode::Single(_) => self.run_after_queued(callback),
        }
    }

    /// Submits one append as a separate job.
    fn submit_single(&self, state: &Arc<SingleModeState>, request: AppendRequest<T>) {
        // Relaxed: the count publishes no other data.
        let queued = state.queued.fetch_add(1, Ordering::Relaxed);
        let state = Arc::clone(state);
        let writer = self.writer.clone();
        let rejecter = self.rejecter.clone();
        let mut append =
            SingleAppendJob { request: Some(request), state, rejecter, reason: RejectReason::Refused };

        if queued >= self.max_queued {
            // Dropping the job rejects the append, and decrements the count.
            append.reason = RejectReason::Full;
            return;
        }

        let job = Job::new(move || append.run(&writer));
        // If the worker rejects the job, dropping it rejects the append.
        let _submitted = self.worker.submit(job);
    }

    /// Runs `callback` on the worker after the queued jobs, or on this thread if the worker rejects it.
    fn run_after_queued(&self, callback: impl FnOnce() + Send + 'static) {
        let callback = CallOnDrop(Some(callback));
        let _submitted = self.worker.submit(Job::new(move || drop(callback)));
    }
}

/// The state shared by the jobs in [`Handover::Single`] mode.
#[derive(Default)]
struct SingleModeState {
    /// The number of append jobs that have not finished.
    queued: AtomicUsize,
    /// Whether further appends are rejected.
    is_closed: AtomicBool,
}

/// Calls a closure when dropped, so that it runs even if its job does not.
struct CallOnDrop<F: FnOnce()>(Option<F>);

impl<F: FnOnce()> Drop for CallOnDrop<F> {
    fn drop(&mut self) {
        if let Some(callback) = self.0.take() {
            contained(callback);
        }
    }
}

/// The job for one append. Rejects the append if it is dropped without running.
struct SingleAppendJob<T: Send + 'static> {
    request: Option<AppendRequest<T>>,
    state: Arc<SingleModeState>,
    rejecter: AppendRejecter<T>,
    reason: RejectReason,
}

impl<T: Send + 'static> SingleAppendJob<T> {
    fn run(mut self, writer: &WriterHandle) {
        // Relaxed: see `AppendSubmitter::close`.
        if self.state.is_closed.load(Ordering::Relaxed) {
            self.reason = RejectReason::Closed;
        } else if let Some(request) = self.request.take() {
            let mut batch = TypedBatch::default();
            batch.push(request.payload, request.token);
            if let Err(batch) = writer.submit_batch(&mut batch, &self.rejecter.sink) {
                for token in batch.into_tokens() {
                    self.rejecter.reject(token, RejectReason::Full);
                }
            }
        }
    }
}

impl<T: Send + 'static> Drop for SingleAppendJob<T> {
    fn drop(&mut self) {
        // Relaxed: the count publishes no other data.
        self.state.queued.fetch_sub(1, Ordering::Relaxed);

        if let Some(AppendRequest { payload, token }) = self.request.take() {
            contained(|| drop(payload));
            self.rejecter.reject(token, self.reason);
        }
    }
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

    fn submit_batch(&mut self) {
        if let Err(batch) = self.writer.submit_batch(&mut self.batch, &self.rejecter.sink) {
            let full = AppendError::Rejected(RejectReason::Full);
            self.rejecter.reject_all(batch.into_tokens(), &full);
        }
    }
}

impl<T: Send + 'static> Handler<AppendRequest<T>> for Appender<T> {
    fn run(&mut self, request: AppendRequest<T>) {
        if !self.batch.can_fit_entry(request.payload.len(), self.writer.limits) {
            self.submit_batch();
        }
        self.batch.push(request.payload, request.token);
    }

    fn batch_ended(&mut self) {
        self.submit_batch();
    }
}
