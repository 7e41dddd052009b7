//! Runs a chain of cached reads and prints the thread and nesting depth of the callbacks.
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "examples use `std` types directly")]

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Mutex};
use std::thread::{self, ThreadId};

use folio_completer::{
    Completion, DepthLimitSource, Executor, InlineCompleter, Job, Policy, RejectReason, Rejected,
    SerialExecutor, current_depth, depth_limit_source, refusable,
};

/// A minimal serial executor: one thread and a queue.
#[derive(Clone)]
struct Worker {
    jobs: Sender<Job>,
    id: ThreadId,
}

impl Worker {
    fn start() -> Self {
        let (jobs, queue) = channel::<Job>();
        let thread = thread::Builder::new()
            .name("ledger worker".to_owned())
            .spawn(move || queue.into_iter().for_each(Job::run))
            .expect("failed to spawn the worker thread");
        Self { jobs, id: thread.thread().id() }
    }
}

impl Executor for Worker {
    fn submit(&self, job: Job) -> Result<(), Rejected<Job>> {
        self.jobs.send(job).map_err(|unsent| Rejected::new(unsent.0, RejectReason::Closed))
    }
}

impl SerialExecutor for Worker {
    fn is_current(&self) -> bool {
        thread::current().id() == self.id
    }
}

/// An in-memory cache in which every read has its result immediately.
struct Cache {
    entries: BTreeMap<u64, String>,
    completer: InlineCompleter,
}

impl Cache {
    /// Reads one entry; the callback may run before this returns.
    fn read(&self, id: u64, callback: impl FnOnce(Result<Option<String>, RejectReason>) + Send + 'static) {
        let found = self.entries.get(&id).cloned();
        let completion = refusable(
            (callback, found),
            |(callback, found)| callback(Ok(found)),
            |(callback, _found), reason| callback(Err(reason)),
        );
        // Fail the read if the completion is rejected, so that the callback is always called exactly once.
        if let Err(Rejected { value, reason }) = self.completer.complete(completion) {
            value.refused(reason);
        }
    }
}

/// A reader that starts each read from the callback of the previous one.
struct Reader {
    cache: Arc<Cache>,
    state: Mutex<State>,
    done: Sender<()>,
}

#[derive(Default)]
struct State {
    pending: bool,
    runs: Vec<(String, u32, u64, u64)>,
}

fn read_from(reader: &Arc<Reader>, id: u64) {
    // Set `pending` first, because the callback may run before `read` returns.
    reader.state.lock().expect("lock poisoned").pending = true;
    let (this, caller_depth) = (Arc::clone(reader), current_depth());
    reader.cache.read(id, move |result| {
        let mut state = this.state.lock().expect("lock poisoned");
        state.pending = false;
        let thread = thread::current()
            .name()
            .map_or_else(|| "a rayon worker".to_owned(), |name| format!("thread {name:?}"));
        match state.runs.last_mut() {
            Some((last_thread, deepest, _, last))
                if *last_thread == thread && current_depth() > caller_depth =>
            {
                *deepest = (*deepest).max(current_depth());
                *last = id;
            }
            _ => state.runs.push((thread, current_depth(), id, id)),
        }
        // Unlock before the next read, because its callback may run inline.
        drop(state);
        match result {
            Ok(Some(_entry)) => read_from(&this, id + 1),
            Ok(None) => this.done.send(()).expect("the main thread is waiting"),
            Err(reason) => {
                println!("entry {id}: {reason}");
                this.done.send(()).expect("the main thread is waiting");
            }
        }
    });
}

fn main() -> ExitCode {
    const ENTRIES: u64 = 35;
    let worker = Worker::start();
    for policy in [Policy::Inline, Policy::Affine] {
        let completer = InlineCompleter::builder(policy, worker.clone()).build();
        println!("{policy:?}, limit {} ({}):", completer.depth_limit(), told(depth_limit_source()));
        let cache =
            Cache { entries: (0..ENTRIES).map(|id| (id, format!("entry {id}"))).collect(), completer };
        let (done, finished) = channel();
        let reader = Arc::new(Reader { cache: Arc::new(cache), state: Mutex::default(), done });
        read_from(&reader, 0);
        if finished.recv().is_err() {
            return ExitCode::FAILURE;
        }
        let state = reader.state.lock().expect("lock poisoned");
        for (thread, deepest, first, last) in &state.runs {
            println!("  reads {first:>2} to {last:>2} on {thread}, to depth {deepest}");
        }
        println!("  still pending: {}; queued: {}\n", state.pending, reader.cache.completer.counts().queued);
    }
    ExitCode::SUCCESS
}

fn told(source: DepthLimitSource) -> &'static str {
    match source {
        DepthLimitSource::Default => "the default",
        DepthLimitSource::Malformed => "the default, since the variable is malformed",
        _ => "from the environment",
    }
}
