//! Verifying the entries of whole segments, on several threads if there are many.

mod sweep;

use std::collections::{BTreeMap, HashSet};
use std::ops::Range;
use std::panic::resume_unwind;

use folio_sync::thread::Builder;
use folio_sync::{Arc, Mutex};

use self::sweep::Sweep;
use super::Writer;
use crate::storage::{Damage, StoreError};
use crate::wal::fetch::Fetch;
use crate::wal::files::Files;
use crate::wal::format::segment::Segment;
use crate::wal::registry::SharedLog;
use crate::wal::spans::Span;

/// Starting a thread is worthwhile for this many bytes of entries.
const BYTES_PER_THREAD: u64 = 8 << 20;
/// More threads would only wait for the disk or for the memory.
const MAX_THREADS: usize = 4;
/// The number of entries in a task, whose locations are all in memory.
const MAX_TASK_ENTRIES: u64 = 1 << 19;

/// Consecutive entries of one span.
#[derive(Clone)]
struct Run {
    log: Arc<SharedLog>,
    indexes: Range<u64>,
}

/// The runs that one sweep of a segment verifies.
struct Task {
    segment: Arc<Segment>,
    runs: Vec<Run>,
    entry_count: u64,
}

struct Failure {
    /// The number of the run's file.
    segment: u64,
    run: Run,
    error: StoreError,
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
                    tracing::error!(%error, "cannot verify a log");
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
        failures.sort_by_key(|failure| failure.run.indexes.start);

        let mut errors = BTreeMap::new();
        let mut damaged = HashSet::new();
        for Failure { segment, run, error } in failures {
            if matches!(error, StoreError::Damaged(_)) {
                damaged.insert(segment);
            }
            errors.entry(run.log.name.clone()).or_insert(error);
        }

        for used in self.sealed.iter_mut().chain([&mut self.active.used]) {
            used.is_suspect |= damaged.contains(&used.segment.number);
        }
        errors
    }

    fn tasks(&self, numbers: &HashSet<u64>) -> Vec<Task> {
        let mut tasks = BTreeMap::<u64, Vec<Task>>::new();
        for log in self.registry.all() {
            for span in log.state.lock().contents.spans.iter() {
                if numbers.contains(&span.segment.number) {
                    add_span(tasks.entry(span.segment.number).or_default(), &log, span);
                }
            }
        }
        tasks.into_values().flatten().collect()
    }
}

/// Adds the entries of a span to the `tasks` of its segment.
fn add_span(tasks: &mut Vec<Task>, log: &Arc<SharedLog>, span: &Span) {
    let mut start = span.indexes.start;
    while start < span.indexes.end {
        if tasks.last().is_none_or(|task| task.entry_count == MAX_TASK_ENTRIES) {
            tasks.push(Task { segment: Arc::clone(&span.segment), runs: Vec::new(), entry_count: 0 });
        }

        let task = tasks.last_mut().expect("a task with room was just added");
        let count = (span.indexes.end - start).min(MAX_TASK_ENTRIES - task.entry_count);
        task.runs.push(Run { log: Arc::clone(log), indexes: start..start + count });
        task.entry_count += count;
        start += count;
    }
}

fn thread_count(bytes: u64) -> usize {
    match usize::try_from(bytes / BYTES_PER_THREAD).unwrap_or(usize::MAX) {
        0 | 1 => 1,
        useful => useful.min(MAX_THREADS).min(std::thread::available_parallelism().map_or(1, usize::from)),
    }
}

/// Returns the runs that fail. The calling thread is one of the `threads`.
fn run_in_parallel(tasks: Vec<Task>, files: &Arc<Files>, threads: usize) -> Vec<Failure> {
    let tasks = Arc::new(Mutex::new(tasks.into_iter()));
    let files = Arc::clone(files);
    let work = move || {
        let mut failures = Vec::new();
        let mut sweep = Sweep::default();
        for task in std::iter::from_fn(|| tasks.lock().next()) {
            // Only a read of the run itself tells which of its entries is the first to fail, and why.
            for run in sweep.doubtful_runs(&task, &files) {
                let Run { log, indexes } = run;
                let fetch = Fetch::new(&log.name, &log.state.lock().contents.spans, indexes, usize::MAX);
                if let Err(error) = fetch.verify(&files) {
                    failures.push(Failure { segment: task.segment.number, run: run.clone(), error });
                }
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
