//! The threads of a connection to a cluster.

use tokio::runtime::{Handle, Runtime};

use crate::error::Error;

/// The runtime of a cluster's requests and background tasks. Unlike a plain one, it may be dropped anywhere.
pub(crate) struct Threads {
    /// `None` if the runtime has another owner.
    runtime: Option<Runtime>,
    pub(crate) handle: Handle,
}

impl Threads {
    pub(crate) fn start() -> Result<Self, Error> {
        let threads = std::thread::available_parallelism().map_or(2, |cpus| cpus.get().clamp(2, 8));
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(threads)
            .thread_name("folio-cluster")
            .enable_all()
            .build()
            .map_err(|error| Error::Stopped(format!("cannot start the cluster's threads: {error}")))?;
        Ok(Self { handle: runtime.handle().clone(), runtime: Some(runtime) })
    }

    pub(crate) fn borrowed(handle: Handle) -> Self {
        Self { runtime: None, handle }
    }

    /// Runs `task` to its end, even if the returned future is dropped. Any executor can await the result.
    pub(crate) fn run<T: Send + 'static, F: Future<Output = Result<T, Error>> + Send + 'static>(
        &self,
        task: F,
    ) -> impl Future<Output = Result<T, Error>> + use<T, F> {
        let task = self.handle.spawn(task);
        async { task.await.map_err(|error| Error::Stopped(format!("the cluster has stopped: {error}")))? }
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
