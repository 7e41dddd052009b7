//! Work that a report starts, but waits for only briefly.

use std::sync::{Arc, mpsc};
use std::thread;

use crate::stats::MAX_READ_TIME;

/// Runs one job at a time, on a thread that inherits the low priority of the report.
#[derive(Default)]
pub(super) struct Background(Arc<tokio::sync::Mutex<()>>);

impl Background {
    /// Starts `job`, and waits for it for up to [`MAX_READ_TIME`]. Does nothing while an earlier job is running.
    pub(super) fn run(&self, job: impl FnOnce() + Send + 'static) {
        let Ok(running) = Arc::clone(&self.0).try_lock_owned() else { return };
        let (sender, finished) = mpsc::channel::<()>();
        let run = move || {
            job();
            drop(running);
            drop(sender);
        };

        if let Err(error) = thread::Builder::new().name("folio-report".to_owned()).spawn(run) {
            tracing::warn!(%error, "cannot start a thread to read the ages of backlogs");
        }
        let _finished_or_late = finished.recv_timeout(MAX_READ_TIME);
    }
}
