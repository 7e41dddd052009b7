//! Completes the callbacks of appends after their syncs, in the order of the appends.

use std::io;
use std::sync::Arc;

use folio_log::{Answer, LogError};
use openraft::RaftTypeConfig;
use openraft::storage::IOFlushed;
use openraft::type_config::TypeConfigExt;
use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};

/// A handle to the task that completes the callbacks. The task ends once it is idle and has no handles.
///
/// The channel needs no limit, because appends wait for capacity in the store's queue.
#[derive(Clone)]
pub(super) struct Completions<C: RaftTypeConfig>(UnboundedSender<PendingAppend<C>>);

struct PendingAppend<C: RaftTypeConfig> {
    syncs: Vec<Answer<(), LogError>>,
    callback: IOFlushed<C>,
}

impl<C: RaftTypeConfig> Completions<C> {
    pub(super) fn spawn() -> Self {
        let (sender, receiver) = mpsc::unbounded_channel();
        let _detached = C::spawn(complete_in_order(receiver));
        Self(sender)
    }

    /// Schedules `callback` to complete after `syncs`, and after all earlier callbacks.
    pub(super) fn push(&self, syncs: Vec<Answer<(), LogError>>, callback: IOFlushed<C>) -> io::Result<()> {
        self.0.send(PendingAppend { syncs, callback }).map_err(|_| task_stopped())
    }

    /// Waits until all earlier callbacks have completed. Fails if any append has failed.
    pub(super) async fn drain(&self) -> io::Result<()> {
        let (sender, receiver) = C::oneshot();
        self.push(Vec::new(), IOFlushed::signal(sender))?;
        receiver.await.map_err(|_| task_stopped())?
    }
}

async fn complete_in_order<C: RaftTypeConfig>(mut appends: UnboundedReceiver<PendingAppend<C>>) {
    // The first error is permanent, because a later success would confirm the failed append too.
    let mut result = Ok(());

    while let Some(PendingAppend { syncs, callback }) = appends.recv().await {
        for synced in syncs {
            result = result.and(synced.await.map_err(Arc::new));
        }
        callback.io_completed(result.clone().map_err(io::Error::other));
    }
}

fn task_stopped() -> io::Error {
    io::Error::other("the task that completes appends has stopped")
}
