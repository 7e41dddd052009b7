//! Hands appends from the calling threads to the ledger's worker.

use folio_executor::{BatchingExecutor, Builder, Handler};
use folio_sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use folio_sync::unwind::contained;
use folio_sync::{Arc, Job, OnceLock, RejectReason, Rejected, SerialExecutor};

use super::write_queue::{TypedBatch, WriterHandle};
use crate::append::{AppendRejecter, AppendRequest, rejection_error};
use crate::error::AppendError;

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
    /// Whether callers learn of errors from futures, and so possibly long after the sink.
    returns_futures: bool,
    /// Whether the managed ledger's close has begun.
    is_closing: AtomicBool,
    /// Whether the close has begun because the handle was dropped, so that nobody receives its result.
    pub(crate) is_abandoned: AtomicBool,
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

        let returns_futures = rejecter.sink.token_to_promise().is_some();
        Self {
            writer,
            rejecter,
            worker,
            max_queued,
            mode,
            returns_futures,
            is_closing: AtomicBool::new(false),
            is_abandoned: AtomicBool::new(false),
        }
    }

    /// Returns the generation that a new append starts in, or its error if its caller may be unaware of a failure.
    #[inline]
    pub(crate) fn admit(&self) -> Result<u64, AppendError> {
        let failures = &self.rejecter.failures;
        match failures.generation_if_clear() {
            Some(generation) => Ok(generation),
            None if self.returns_futures => self.admit_after_failure(),
            None => Ok(failures.generation()),
        }
    }

    #[cold]
    fn admit_after_failure(&self) -> Result<u64, AppendError> {
        let failures = &self.rejecter.failures;
        let generation = failures.generation();
        if self.queued() == 0 {
            failures.settle(generation);
        }
        failures.admit().map_err(|cause| cause.error.for_later_append())
    }

    /// Stops the current thread if the appends that it has just submitted will fail, having started in `generation`.
    ///
    /// The failure may have been settled before they were queued.
    #[inline]
    fn check_overtaken(&self, generation: u64) {
        if self.returns_futures
            && self.rejecter.failures.generation() != generation
            && let Some(newer) = self.writer.failure_after(generation)
        {
            self.rejecter.failures.stop_current_thread(newer);
        }
    }

    pub(crate) fn begin_close(&self) {
        // Relaxed: the flag publishes no data. Closing the executor orders it before any refusal.
        self.is_closing.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_closing(&self) -> bool {
        // Relaxed: see `begin_close`.
        self.is_closing.load(Ordering::Relaxed)
    }

    /// Fails an append that the executor has not accepted.
    fn refuse(&self, request: AppendRequest<T>, reason: RejectReason) {
        if reason == RejectReason::Closed && self.is_closing() {
            self.rejecter.refuse_after_close(request);
        } else {
            self.rejecter.refuse(request, &rejection_error(reason));
        }
    }

    fn build_executor(&self, items: u32, bytes: u64) -> Executor<T> {
        let writer = self.writer.clone();
        let rejecter = self.rejecter.clone();
        let appender = Appender::new(self.writer.clone(), self.rejecter.clone());
        let mut builder = Builder::handled_by(appender).max_items(items as usize).max_queued(self.max_queued);
        if bytes > 0 {
            builder =
                builder.max_weight(bytes).weigh(|request: &AppendRequest<T>| request.payload.len() as u64);
        }

        let built =
            builder.on_rejected(move |Rejected { value: request, reason }: Rejected<AppendRequest<T>>| {
                let error = rejection_error(reason);
                let generation = fail_later_appends(&writer, &rejecter, request.generation, &error);
                rejecter.reject(request, &error, generation);
            });
        built.build(Arc::clone(&self.worker)).expect("the ledger's options are valid")
    }

    #[inline]
    pub(crate) fn submit(&self, request: AppendRequest<T>) {
        let generation = request.generation;
        match &self.mode {
            SubmitMode::Batched { items, bytes, executor } => {
                let executor = executor.get_or_init(|| self.build_executor(*items, *bytes));
                if let Err(rejected) = executor.submit(request) {
                    self.refuse(rejected.value, rejected.reason);
                }
            }
            SubmitMode::Single(state) => {
                let _submitted = self.submit_single(state, request);
            }
        }
        self.check_overtaken(generation);
    }

    /// Submits `requests` in order and leaves the vector empty.
    pub(crate) fn submit_all(&self, requests: &mut Vec<AppendRequest<T>>) {
        let Some(generation) = requests.first().map(|first| first.generation) else { return };

        let submitted = match &self.mode {
            SubmitMode::Batched { items, bytes, executor } => {
                executor.get_or_init(|| self.build_executor(*items, *bytes)).submit_all(requests)
            }
            SubmitMode::Single(state) => {
                let mut rest = std::mem::take(requests).into_iter();
                let submitted = rest.try_for_each(|request| self.submit_single(state, request));
                requests.extend(rest);
                submitted
            }
        };

        if let Err(reason) = submitted {
            for request in requests.drain(..) {
                self.refuse(request, reason);
            }
        }
        self.check_overtaken(generation);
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

    /// Submits one append as a separate job, or fails it and returns the reason.
    fn submit_single(
        &self,
        state: &Arc<SingleModeState>,
        request: AppendRequest<T>,
    ) -> Result<(), RejectReason> {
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
            return Err(RejectReason::Full);
        }

        let job = Job::new(move || append.run(&writer));
        // If the worker rejects the job, dropping it rejects the append.
        self.worker.submit(job).map_err(|rejected| rejected.reason)
    }

    /// Runs `callback` on the worker after the queued jobs, or on this thread if the worker rejects it.
    fn run_after_queued(&self, callback: impl FnOnce() + Send + 'static) {
        let callback = CallOnDrop(Some(callback));
        let _submitted = self.worker.submit(Job::new(move || drop(callback)));
    }
}

/// Fails the appends after one that was accepted in generation `started_in`, and is rejected with `error`.
///
/// Returns the failure's generation, if it needs one.
fn fail_later_appends<T>(
    writer: &WriterHandle,
    rejecter: &AppendRejecter<T>,
    started_in: u64,
    error: &AppendError,
) -> Option<u64> {
    rejecter.stop.leaves_gap_after(error).then(|| writer.fail_appends_after(started_in, error))
}

/// Moves the entries of `batch` to the write queue, or fails them if that is full.
fn submit_batch<T: Send + 'static>(
    writer: &WriterHandle,
    rejecter: &AppendRejecter<T>,
    batch: &mut TypedBatch<T>,
) {
    if let Err(batch) = writer.submit_batch(batch, &rejecter.sink) {
        let full = AppendError::Rejected(RejectReason::Full);
        let generation = fail_later_appends(writer, rejecter, batch.started_in, &full);
        rejecter.reject_all(batch.into_tokens(), &full, generation);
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
            batch.started_in = request.generation;
            batch.push(request.payload, request.token);
            submit_batch(writer, &self.rejecter, &mut batch);
        }
    }
}

impl<T: Send + 'static> Drop for SingleAppendJob<T> {
    fn drop(&mut self) {
        // Relaxed: the count publishes no other data.
        self.state.queued.fetch_sub(1, Ordering::Relaxed);

        if let Some(request) = self.request.take() {
            self.rejecter.refuse(request, &rejection_error(self.reason));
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
        submit_batch(&self.writer, &self.rejecter, &mut self.batch);
    }
}

impl<T: Send + 'static> Handler<AppendRequest<T>> for Appender<T> {
    fn run(&mut self, request: AppendRequest<T>) {
        // The appends of a batch fail together, so no failure may lie between their starts.
        let follows_failure = self.batch.len() > 0 && self.batch.started_in != request.generation;
        if follows_failure || !self.batch.can_fit_entry(request.payload.len(), self.writer.limits) {
            self.submit_batch();
        }

        self.batch.started_in = request.generation;
        self.batch.push(request.payload, request.token);
    }

    fn batch_ended(&mut self) {
        self.submit_batch();
    }
}
