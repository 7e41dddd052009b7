//! What the public handles share, and what dropping the last one does.

use folio_sync::thread::{self, Builder, JoinHandle};
use folio_sync::{Arc, unwind};

use super::deferred::DeferredValues;
use super::driver::Core;
use super::files::Files;
use super::limits::Limits;
use super::registry::SharedLog;
use super::report::Recovery;
use crate::future::Promise;
use crate::storage::io_pool::IoPool;

/// Keeps a store open.
pub(crate) struct OpenStore {
    pub(crate) core: Arc<Core>,
    pub(crate) limits: Limits,
    pub(crate) recovery: Recovery,
    pub(crate) readers: IoPool<Files>,
    pub(crate) deferred: DeferredValues,
    thread: Option<JoinHandle<()>>,
}

impl OpenStore {
    /// Starts the store's thread, which holds the directory's `lock`.
    pub(crate) fn start(
        core: Core,
        lock: Box<dyn Send>,
        limits: Limits,
        recovery: Recovery,
    ) -> std::io::Result<Self> {
        let core = Arc::new(core);
        let own_core = Arc::clone(&core);
        let thread = Builder::new().name("folio-log".to_owned()).spawn(move || own_core.run(lock))?;
        let _is_first = core.thread.set(thread.thread().clone());

        let readers = IoPool::new("folio-read", Arc::clone(&core.files));
        Ok(Self {
            core,
            limits,
            recovery,
            readers,
            deferred: DeferredValues::default(),
            thread: Some(thread),
        })
    }
}

impl Drop for OpenStore {
    fn drop(&mut self) {
        self.core.request_close(Promise::new().0);

        // A completion may hold the last handle, and the store's thread cannot join itself.
        if let Some(thread) = self.thread.take_if(|own| own.thread().id() != thread::current().id())
            && let Err(payload) = thread.join()
        {
            unwind::discard(payload);
        }
    }
}

/// Keeps a log registered, and its store open.
pub(crate) struct OpenLog {
    pub(crate) shared: Arc<SharedLog>,
    pub(crate) store: Arc<OpenStore>,
}

impl OpenLog {
    pub(crate) fn new(store: &Arc<OpenStore>, name: &str) -> Self {
        Self { shared: store.core.registry.acquire(name), store: Arc::clone(store) }
    }

    pub(crate) fn core(&self) -> &Core {
        &self.store.core
    }
}

impl Drop for OpenLog {
    fn drop(&mut self) {
        self.core().registry.release(&self.shared, |state| state.handles -= 1);
    }
}
