//! How appends come to the ledger's worker.

use folio_executor::{BatchingExecutor, Builder, Handler};
use folio_sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use folio_sync::unwind::contained;
use folio_sync::{Arc, Job, OnceLock, RejectReason, Rejected, SerialExecutor};

use super::write_queue::{Batch, WriterHandle};
use crate::append::{AppendRejecter, AppendRequest};
use crate::error::AppendError;

/// How appends go to the ledger's worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Handover {
    /// Many with one submission.
    Batched {
        /// At most so many; with 0 or 1 it is [`Single`](Self::Single).
        items: usize,
        /// Not more once they have so many bytes of payload; 0 for any number of bytes.
        bytes: u64,
    },
    /// Each as a job of its own. It is there to be compared with: whatever else the worker has to do waits behind all of them. A worker that is full refuses
    /// them, flushes and the close, too, which then do not wait.
    Single,
}

impl Default for Handover {
    /// 1,024 and 5 MiB.
    fn default() -> Self {
        Self::Batched { items: 1_024, bytes: 5 << 20 }
    }
}

/// Appends are queued in small blocks, since each ledger that was written to keeps one.
type Executor<T> = BatchingExecutor<AppendRequest<T>, 32>;

/// Takes appends to the worker.
pub(crate) struct AppendSubmitter<T: Send + 'static> {
    pub(crate) writer: WriterHandle<T>,
    pub(crate) rejecter: AppendRejecter<T>,
    worker: Arc<dyn SerialExecutor>,
    max_queued: usize,
    mode: SubmitMode<T>,
}

enum SubmitMode<T: Send + 'static> {
    /// There is no executor before the first append.
    Batched {
        items: usize,
        bytes: u64,
        executor: OnceLock<Executor<T>>,
    },
    Single(Arc<SingleModeState>),
}

impl<T: Send + 'static> AppendSubmitter<T> {
    /// The options of the ledger allow that so many are queued.
    pub(crate) fn new(
        handover: Handover,
        max_queued: usize,
        worker: Arc<dyn SerialExecutor>,
        desk: WriterHandle<T>,
        refuse: AppendRejecter<T>,
    ) -> Self {
        let way = match handover {
            Handover::Batched { items: items @ 2.., bytes } => {
                SubmitMode::Batched { items, bytes, executor: OnceLock::new() }
            }
            Handover::Batched { .. } | Handover::Single => SubmitMode::Single(Arc::default()),
        };
        Self { writer: desk, rejecter: refuse, worker, max_queued, mode: way }
    }

    fn build_executor(&self, items: usize, bytes: u64) -> Executor<T> {
        let refuses = self.rejecter.clone();
        let appender = Appender::new(self.writer.clone(), self.rejecter.clone());
        let mut builder = Builder::handled_by(appender).max_items(items).max_queued(self.max_queued);
        if bytes > 0 {
            builder = builder.max_weight(bytes).weigh(|add: &AppendRequest<T>| add.payload.len() as u64);
        }
        let built = builder.on_rejected(move |rejected| refuses.on_rejected(rejected));
        built.build(Arc::clone(&self.worker)).expect("the ledger's options are valid")
    }

    #[inline]
    pub(crate) fn submit(&self, add: AppendRequest<T>) {
        match &self.mode {
            SubmitMode::Batched { items, bytes, executor } => {
                let executor = executor.get_or_init(|| self.build_executor(*items, *bytes));
                if let Err(rejected) = executor.submit(add) {
                    self.rejecter.on_rejected(rejected);
                }
            }
            SubmitMode::Single(door) => self.submit_single(door, add),
        }
    }

    /// Takes entries in their order; none is left.
    pub(crate) fn submit_all(&self, adds: &mut Vec<AppendRequest<T>>) {
        if adds.is_empty() {
            return;
        }
        match &self.mode {
            SubmitMode::Batched { items, bytes, executor } => {
                let executor = executor.get_or_init(|| self.build_executor(*items, *bytes));
                if let Err(reason) = executor.submit_all(adds) {
                    for value in adds.drain(..) {
                        self.rejecter.on_rejected(Rejected { value, reason });
                    }
                }
            }
            SubmitMode::Single(door) => adds.drain(..).for_each(|add| self.submit_single(door, add)),
        }
    }

    /// How many appends are on their way: queued for the worker, or given to the store and not settled.
    pub(crate) fn queued(&self) -> usize {
        // In this order: what leaves the first is in the second before that.
        let queued = match &self.mode {
            SubmitMode::Batched { executor, .. } => executor.get().map_or(0, BatchingExecutor::queued),
            // Relaxed: a number.
            SubmitMode::Single(door) => door.queued.load(Ordering::Relaxed),
        };
        queued + self.writer.pending_entries()
    }

    /// Takes no more; then calls `then`, after what was taken.
    pub(crate) fn close(&self, then: impl FnOnce() + Send + 'static) {
        match &self.mode {
            SubmitMode::Batched { items, bytes, executor } => {
                executor.get_or_init(|| self.build_executor(*items, *bytes)).close();
                self.flush(then);
            }
            SubmitMode::Single(door) => {
                let (desk, worker, door) = (self.writer.clone(), Arc::clone(&self.worker), Arc::clone(door));
                self.run_after_queued(move || {
                    // Relaxed: the worker's alone, unless that is shut.
                    door.is_closed.store(true, Ordering::Relaxed);
                    desk.flush(&*worker, then);
                });
            }
        }
    }

    /// Calls `done` when everything before has been settled.
    pub(crate) fn flush(&self, done: impl FnOnce() + Send + 'static) {
        let (desk, worker) = (self.writer.clone(), Arc::clone(&self.worker));
        let call = move || desk.flush(&*worker, done);
        match &self.mode {
            SubmitMode::Batched { executor, .. } => match executor.get() {
                Some(executor) => executor.flush_with(call),
                None => call(),
            },
            SubmitMode::Single(_) => self.run_after_queued(call),
        }
    }

    /// An append that is a job of its own.
    fn submit_single(&self, door: &Arc<SingleModeState>, add: AppendRequest<T>) {
        // Relaxed: a number.
        let queued = door.queued.fetch_add(1, Ordering::Relaxed);
        let (door, desk, refuse) = (Arc::clone(door), self.writer.clone(), self.rejecter.clone());
        let mut one = SingleAppendJob {
            request: Some(add),
            state: door,
            rejecter: refuse,
            reason: RejectReason::Refused,
        };
        if queued >= self.max_queued {
            one.reason = RejectReason::Full;
            return;
        }
        let job = Job::new(move || one.run(&desk));
        // A job that is not taken is dropped, and refuses the append.
        let _taken = self.worker.submit(job);
    }

    /// Does this after the jobs that were taken: on the worker, or here if that takes nothing.
    fn run_after_queued(&self, call: impl FnOnce() + Send + 'static) {
        let call = CallOnDrop(Some(call));
        let _taken = self.worker.submit(Job::new(move || drop(call)));
    }
}

/// What the jobs of single appends share.
#[derive(Default)]
struct SingleModeState {
    /// Jobs that the worker has not run.
    queued: AtomicUsize,
    /// Nothing more is taken.
    is_closed: AtomicBool,
}

/// Is called when it is dropped, whether its job ran or not.
struct CallOnDrop<F: FnOnce()>(Option<F>);

impl<F: FnOnce()> Drop for CallOnDrop<F> {
    fn drop(&mut self) {
        if let Some(call) = self.0.take() {
            contained(call);
        }
    }
}

/// One append; refused if it is dropped before it ran.
struct SingleAppendJob<T: Send + 'static> {
    request: Option<AppendRequest<T>>,
    state: Arc<SingleModeState>,
    rejecter: AppendRejecter<T>,
    reason: RejectReason,
}

impl<T: Send + 'static> SingleAppendJob<T> {
    fn run(mut self, desk: &WriterHandle<T>) {
        // Relaxed: as where it is written.
        if self.state.is_closed.load(Ordering::Relaxed) {
            self.reason = RejectReason::Closed;
        } else if let Some(add) = self.request.take() {
            let mut batch = Batch::default();
            batch.push(add.payload, add.token);
            if let Err(batch) = desk.submit_batch(&mut batch) {
                batch
                    .into_tokens()
                    .into_iter()
                    .for_each(|token| self.rejecter.reject(token, RejectReason::Full));
            }
        }
    }
}

impl<T: Send + 'static> Drop for SingleAppendJob<T> {
    fn drop(&mut self) {
        // Relaxed: a number.
        self.state.queued.fetch_sub(1, Ordering::Relaxed);
        if let Some(AppendRequest { payload, token }) = self.request.take() {
            contained(|| drop(payload));
            self.rejecter.reject(token, self.reason);
        }
    }
}

/// Gathers batches for storage, on the ledger's worker.
pub(crate) struct Appender<T: Send + 'static> {
    writer: WriterHandle<T>,
    rejecter: AppendRejecter<T>,
    batch: Batch<T>,
}

impl<T: Send + 'static> Appender<T> {
    pub(crate) fn new(desk: WriterHandle<T>, refuse: AppendRejecter<T>) -> Self {
        Self { writer: desk, rejecter: refuse, batch: Batch::default() }
    }

    fn submit_batch(&mut self) {
        if let Err(batch) = self.writer.submit_batch(&mut self.batch) {
            let full = AppendError::Rejected(RejectReason::Full);
            self.rejecter.reject_all(batch.into_tokens(), &full);
        }
    }
}

impl<T: Send + 'static> Handler<AppendRequest<T>> for Appender<T> {
    fn run(&mut self, add: AppendRequest<T>) {
        if !self.batch.can_fit_entry(add.payload.len(), self.writer.limits) {
            self.submit_batch();
        }
        self.batch.push(add.payload, add.token);
    }

    fn batch_ended(&mut self) {
        self.submit_batch();
    }
}
