//! Adapters for `Log`, on blocking threads and on tokio tasks.

use std::cell::LazyCell;
use std::path::Path;
use std::sync::Arc;

use folio_log::{Log, LogStore, wait};
use tokio::runtime::Runtime;

use super::trial::{Appends, Wal, Written, count};
use super::workload::Append;
use crate::runner::{Mark, sample_between};

/// The logs of one store with default options.
pub(super) struct Ours {
    logs: Arc<[Log]>,
}

impl Wal for Ours {
    type Buffers = ();
    type Position = u64;

    fn open(directory: &Path, logs: usize, _file_bytes: u32) -> Self {
        let store = LogStore::open(directory).expect("failed to create the store");
        let open = |log: usize| wait(store.log(&log.to_string())).expect("failed to open a log");
        Self { logs: (0..logs).map(open).collect() }
    }

    fn append(&self, append: &Append, (): &mut ()) -> u64 {
        self.logs[append.log].blocking_append(append.payload).expect("the append should succeed")
    }

    fn read(&self, append: &Append, index: u64) -> Vec<u8> {
        let entries = wait(self.logs[append.log].read(index..=index)).expect("the read should succeed");
        entries.first().expect("the entry should exist").payload.to_vec()
    }
}

/// Returns a function that runs each writer as a task, on a runtime with one worker for each core.
pub(super) fn on_tasks() -> impl FnMut(&Ours, &Appends) -> Written<Ours> {
    let runtime = LazyCell::new(|| Runtime::new().expect("failed to start the runtime"));
    move |ours, appends| runtime.block_on(run_tasks(ours, appends))
}

async fn run_tasks(ours: &Ours, appends: &Appends) -> Written<Ours> {
    let start = Mark::now();
    let tasks: Vec<_> = (0..appends.len())
        .map(|writer| tokio::spawn(write(Arc::clone(&ours.logs), Arc::clone(appends), writer)))
        .collect();

    let mut positions = Vec::with_capacity(tasks.len());
    for task in tasks {
        positions.push(task.await.expect("a writer panicked"));
    }
    Written { sample: sample_between(start, Mark::now(), count(appends)), positions }
}

/// Runs the appends of one writer, and returns their indexes.
async fn write(logs: Arc<[Log]>, appends: Appends, writer: usize) -> Vec<u64> {
    let mut indexes = Vec::with_capacity(appends[writer].len());
    for append in &appends[writer] {
        indexes.push(logs[append.log].append(append.payload).await.expect("the append should succeed"));
    }
    indexes
}
