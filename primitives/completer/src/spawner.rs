//! Adapts a spawn function to the executor traits.

use folio_sync::{Executor, Job, Rejected, SerialExecutor};

/// Passes every job to a function.
///
/// It stands in for the serial executor of an inline completer, which needs only a fresh stack from it. Jobs
/// may run concurrently, so it must never be used with [`Policy::Affine`](crate::Policy::Affine).
pub(crate) struct Spawner<F>(pub(crate) F);

impl<F: Fn(Job) + Send + Sync> Executor for Spawner<F> {
    fn submit(&self, job: Job) -> Result<(), Rejected<Job>> {
        self.0(job);
        Ok(())
    }
}

impl<F: Fn(Job) + Send + Sync> SerialExecutor for Spawner<F> {
    fn is_current(&self) -> bool {
        false
    }
}
