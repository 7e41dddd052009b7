//! Verifying the entries of whole segments, on several threads if there are many.

use std::collections::{BTreeMap, HashSet};
use std::ops::Range;
use std::panic::resume_unwind;

use folio_sync::thread::Builder;
use folio_sync::{Arc, Mutex};

use super::Writer;
use crate::log::TARGET;
use crate::log::fetch::Fetch;
use crate::log::files::Files;
use crate::log::registry::SharedLog;
use crate::storage::{Damage, StoreError};

/// Starting a thread is worthwhile for this many bytes of entries.
const BYTES_PER_THREAD: u64 = 8 << 20;
/// More threads would only wait for the disk or for the memory.
const MAX_THREADS: usize = 4;

/// The entries of one log in one segment.
struct Task {
    segment: u64,
    log: Arc<SharedLog>,
    indexes: Range<u64>,
}

impl Writer {
    /// Marks the logs with a damaged entry in the active segment, in a suspect one, or in the newest `max_bytes`.
    pub(crate) fn verify_newest(&mut self, max_bytes: u64) -> Result<(), StoreError> {
        let mut numbers = HashSet::from([self.active.used.segment.number]);
        let mut bytes = self.active.used.segment.live_bytes();
        for used in self.sealed.iter().rev() {
            if used.is_suspect || bytes < max_bytes {
                numbers.insert(used.segment.number);
            }
            bytes += used.segment.live_bytes();
        }

        let mut errors = self.verify(&numbers);
        for log in self.registry.all() {
            let damage = match errors.remove(&log.name) {
                None => continue,
                Some(StoreError::Damaged(damage)) => damage,
                // One bad sector must not stop the other logs.
                Some(error @ StoreError::ReadFailed(_)) => {
                    tracing::error!(target: TARGET, %error, "cannot verify a log");
                    Damage::new("", "the disk fails to read entries").in_log(&log.name, None)
                }
                Some(error) => return Err(error),
            };
            log.state.lock().contents.damaged_entry = Some(Box::new(damage));
        }
        Ok(())
    }

    /// Verifies the segments with these `numbers`, and marks the damaged ones as suspect.
    ///
    /// Returns the error at the lowest index of each log that has one, by the log's name.
    pub(super) fn verify(&mut self, numbers: &HashSet<u64>) -> BTreeMap<Box<str>, StoreError> {
        let selected = self.segments().filter(|used| numbers.contains(&used.segment.number));
        let bytes = selected.map(|used| used.segment.live_bytes()).sum();
        let mut failures = run_in_parallel(self.tasks(numbers), &self.files, thread_count(bytes));
        failures.sort_by_key(|(task, _)| task.indexes.start);

        let mut errors = BTreeMap::new();
        let mut damaged = HashSet::new();
        for (task, error) in failures {
            if matches!(error, StoreError::Damaged(_)) {
                damaged.insert(task.segment);
            }
            errors.entry(task.log.name.clone()).or_insert(error);
        }

        for used in self.sealed.iter_mut().chain([&mut self.active.used]) {
            used.is_suspect |= damaged.contains(&used.segment.number);
        }
        errors
    }

    fn tasks(&self, numbers: &HashSet<u64>) -> Vec<Task> {
        let mut tasks = Vec::new();
        for log in self.registry.all() {
            for span in log.state.lock().contents.spans.iter() {
                let segment = span.segment.number;
                if numbers.contains(&segment) {
                    tasks.push(Task { segment, log: Arc::clone(&log), indexes: span.indexes.clone() });
                }
            }
        }

        // Logs share the pages of a segment, which this order reads from the disk only once.
        tasks.sort_by_key(|task| task.segment);
        tasks
    }
}

fn thread_count(bytes: u64) -> usize {
    match usize::try_from(bytes / BYTES_PER_THREAD).unwrap_or(usize::MAX) {
        0 | 1 => 1,
        useful => useful.min(MAX_THREADS).min(std::thread::available_parallelism().map_or(1, usize::from)),
    }
}

/// Returns the tasks that fail. The calling thread is one of the `threads`.
fn run_in_parallel(tasks: Vec<Task>, files: &Arc<Files>, threads: usize) -> Vec<(Task, StoreError)> {
    let tasks = Arc::new(Mutex::new(tasks.into_iter()));
    let files = Arc::clone(files);
    let work = move || {
        let mut failures = Vec::new();
        let mut buffer = Vec::new();
        for task in std::iter::from_fn(|| tasks.lock().next()) {
            let Task { log, indexes, .. } = &task;
            let fetch = Fetch::new(&log.name, &log.state.lock().contents.spans, indexes, usize::MAX);
            if let Err(error) = fetch.verify(&files, &mut buffer) {
                failures.push((task, error));
            }
        }
        failures
    };

    // If a thread cannot be started, the others do its work.
    let spawn = |_| Builder::new().name("folio-log-verify".to_owned()).spawn(work.clone()).ok();
    let helpers: Vec<_> = (1..threads).filter_map(spawn).collect();

    let mut failures = work();
    for helper in helpers {
        failures.extend(helper.join().unwrap_or_else(|payload| resume_unwind(payload)));
    }
    failures
}
