//! A delegate executor that counts the batches.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use folio_sync::{Executor, Job, Rejected, SerialExecutor};

/// An executor wrapper that counts submissions.
#[derive(Clone)]
pub(super) struct Counted<E> {
    inner: E,
    submissions: Arc<AtomicU64>,
}

impl<E> Counted<E> {
    /// Wraps `inner`, starting the count at 0.
    pub(super) fn new(inner: E) -> Self {
        Self { inner, submissions: Arc::default() }
    }

    /// Returns the shared counter, which remains readable after `self` is moved.
    pub(super) fn counter(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.submissions)
    }

    fn count(&self) {
        // Relaxed: read after all threads have been joined.
        self.submissions.fetch_add(1, Ordering::Relaxed);
    }
}

impl<E: Executor> Executor for Counted<E> {
    fn submit(&self, job: Job) -> Result<(), Rejected<Job>> {
        self.count();
        self.inner.submit(job)
    }
}

impl<E: SerialExecutor> SerialExecutor for Counted<E> {
    fn is_current(&self) -> bool {
        self.inner.is_current()
    }

    fn resubmit(&self, job: Job) -> Result<(), Rejected<Job>> {
        self.count();
        self.inner.resubmit(job)
    }
}
