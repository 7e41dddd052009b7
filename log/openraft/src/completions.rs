//! Completes the callbacks of appends after their syncs, in the order of the appends.

use std::io;
use std::sync::Arc;

use folio_log::{Answer, LogError};
use futures_channel::mpsc::{self, UnboundedReceiver, UnboundedSender};
use futures_util::StreamExt;
use openraft::RaftTypeConfig;
use openraft::storage::IOFlushed;
use openraft::type_config::TypeConfigExt;

/// A handle to the task that completes the callbacks. The task ends once it is idle and has no handles.
///
/// The channel needs no limit, because appends wait for capacity in the store's queue.
#[derive(Clone)]
pub(crate) struct Completions<C: RaftTypeConfig>(UnboundedSender<PendingAppend<C>>);

pub(crate) struct PendingAppend<C: RaftTypeConfig> {
    /// The results of the batches that were queued.
    pub(crate) syncs: Vec<Answer<(), LogError>>,
    /// The reason why the remaining entries were not queued.
    pub(crate) error: Option<Arc<io::Error>>,
    pub(crate) callback: IOFlushed<C>,
}

impl<C: RaftTypeConfig> Completions<C> {
    pub(crate) fn spawn() -> Self {
        let (sender, receiver) = mpsc::unbounded();
        let _detached = C::spawn(complete_in_order(receiver));
        Self(sender)
    }

    /// Schedules the callback of `append` to complete after its syncs, and after all earlier callbacks.
    pub(crate) fn push(&self, append: PendingAppend<C>) -> io::Result<()> {
        self.0.unbounded_send(append).map_err(|_| task_stopped())
    }

    /// Waits until all earlier callbacks have completed. Fails if any append has failed.
    pub(crate) async fn drain(&self) -> io::Result<()> {
        let (sender, receiver) = C::oneshot();
        self.push(PendingAppend { syncs: Vec::new(), error: None, callback: IOFlushed::signal(sender) })?;
        receiver.await.map_err(|_| task_stopped())?
    }
}

async fn complete_in_order<C: RaftTypeConfig>(mut appends: UnboundedReceiver<PendingAppend<C>>) {
    // The first error is permanent, because a later success would confirm the failed append too.
    let mut first_error = None;

    while let Some(PendingAppend { syncs, error, callback }) = appends.next().await {
        for synced in syncs {
            if let Err(error) = synced.await {
                first_error.get_or_insert_with(|| Arc::new(io::Error::other(error)));
            }
        }
        first_error = first_error.or(error);

        callback.io_completed(to_result(first_error.as_ref()));
    }
}

/// Returns a failure that shares `error`, if there is one. An `io::Error` cannot be cloned.
pub(crate) fn to_result(error: Option<&Arc<io::Error>>) -> io::Result<()> {
    match error {
        Some(error) => Err(io::Error::new(error.kind(), Arc::clone(error))),
        None => Ok(()),
    }
}

fn task_stopped() -> io::Error {
    io::Error::other("the task that completes appends has stopped")
}
