//! Builds a crate's loom models, and records the operations that each executes.

use std::collections::{BTreeMap, BTreeSet};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant, SystemTime};
use std::{fs, thread};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::run::tail;
use crate::sandbox::Output;
use crate::workspace::stdout_of;
use crate::{Result, fail_on, setting};

/// The hang timeout of a model on unchanged code.
const CLEAN_TIMEOUT: Duration = Duration::from_mins(30);

/// What `folio-sync` prints before the location of an operation.
const RECORD_PREFIX: &str = "atomic operation at ";

/// A test that runs at least one loom model to completion.
pub(super) struct Model {
    binary: String,
    pub(super) test: String,
    pub(super) recording: Recording,
}

/// What a test did on unchanged code.
#[derive(Clone, Deserialize, Serialize)]
pub(super) struct Recording {
    pub(super) duration: Duration,
    /// The `file:line:column` of each operation that it executed.
    pub(super) locations: BTreeSet<String>,
    /// Whether it printed a panic although it passed.
    pub(super) panics: bool,
    is_model: bool,
}

/// The recordings of one test binary. They are saved beside it, so that later checks need not repeat them.
#[derive(Deserialize, Serialize)]
struct Recordings {
    /// The modification time of the binary that they describe.
    built: SystemTime,
    tests: BTreeMap<String, Recording>,
}

impl Model {
    /// Runs the test with an environment variable set.
    pub(super) fn run(&self, variable: &str, value: &str, timeout: Duration) -> Result<Output> {
        run_test(&self.binary, &self.test, (variable, value), timeout)
    }
}

/// Returns the models of `package` whose test names contain `filter`, fastest first.
///
/// Fails if one of them fails on unchanged code.
pub(super) fn load(package: &str, filter: &str) -> Result<Vec<Model>> {
    let mut models = Vec::new();
    for binary in build(package)? {
        for (test, recording) in recordings_of(&binary, filter)? {
            if recording.is_model && test.contains(filter) {
                models.push(Model { binary: binary.clone(), test, recording });
            }
        }
    }

    models.sort_by_key(|model| model.recording.duration);
    Ok(models)
}

/// Builds the test binaries that `ci/loom` runs for `package`, and returns their paths.
fn build(package: &str) -> Result<Vec<String>> {
    let messages = stdout_of("bash", &["ci/loom", "--build", package])?;
    let artifacts = messages.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    Ok(artifacts.filter_map(|artifact| Some(artifact["executable"].as_str()?.to_owned())).collect())
}

/// Returns the recordings of a binary's tests, including all whose names contain `filter`.
fn recordings_of(binary: &str, filter: &str) -> Result<BTreeMap<String, Recording>> {
    let path = format!("{binary}.atomics.json");
    let built = fs::metadata(binary)?.modified()?;
    let mut recordings = fs::read(&path)
        .ok()
        .and_then(|saved| serde_json::from_slice::<Recordings>(&saved).ok())
        .filter(|saved| saved.built == built)
        .unwrap_or(Recordings { built, tests: BTreeMap::new() });

    let list = stdout_of(binary, &["--list", "--format=terse"])?;
    let tests = list.lines().filter_map(|line| line.strip_suffix(": test"));
    let missing: Vec<_> =
        tests.filter(|test| test.contains(filter) && !recordings.tests.contains_key(*test)).collect();
    if !missing.is_empty() {
        println!(
            "atomics: recording {} tests of {}",
            missing.len(),
            binary.rsplit('/').next().unwrap_or(binary)
        );

        // Name every test that fails, and save the others, because recording them takes minutes.
        let mut failures = Vec::new();
        for (test, recorded) in in_parallel(&missing, |test| Ok((*test, record(binary, test))))? {
            match recorded {
                Ok(recording) => drop(recordings.tests.insert(test.to_owned(), recording)),
                Err(error) => failures.push(error.to_string()),
            }
        }
        fs::write(path, serde_json::to_vec(&recordings)?)?;
        fail_on("atomics", &failures)?;
    }
    Ok(recordings.tests)
}

fn record(binary: &str, test: &str) -> Result<Recording> {
    let started = Instant::now();
    let Output { code, log } = run_test(binary, test, ("FOLIO_LOOM_RECORD", "1"), CLEAN_TIMEOUT)?;
    let duration = started.elapsed();

    let (records, others): (Vec<_>, Vec<_>) = log.lines().partition(|line| line.starts_with(RECORD_PREFIX));
    if code != Some(0) {
        return Err(format!("{test} fails on unchanged code:\n{}", tail(&others.join("\n"))).into());
    }

    Ok(Recording {
        duration,
        locations: records.iter().map(|line| line[RECORD_PREFIX.len()..].to_owned()).collect(),
        panics: log.contains("panicked at"),
        is_model: log.contains("complete at bound"),
    })
}

/// Runs one test in a process of its own, because a failure under loom often aborts the process.
fn run_test(binary: &str, test: &str, (variable, value): (&str, &str), timeout: Duration) -> Result<Output> {
    // With `--foreground`, the test stays in this process group, where Ctrl-C reaches it.
    let output = Command::new("timeout")
        .args(["--foreground", "--kill-after=10", &timeout.as_secs().to_string()])
        .args([binary, "--exact", test, "--test-threads=1", "--nocapture"])
        .env(variable, value)
        .stdin(Stdio::null())
        .output()?;

    let log = String::from_utf8_lossy(&[output.stdout, output.stderr].join(&b'\n')).into_owned();
    Ok(Output { code: output.status.code(), log })
}

/// Calls `work` for each item on `ATOMICS_JOBS` threads, and returns the results in any order.
pub(super) fn in_parallel<T: Sync, R: Send>(
    items: &[T],
    work: impl Fn(&T) -> Result<R> + Sync,
) -> Result<Vec<R>> {
    let jobs = setting("ATOMICS_JOBS", 2)?;
    let next = AtomicUsize::new(0);
    let take = || items.get(next.fetch_add(1, Ordering::Relaxed));

    thread::scope(|scope| {
        let worker = || std::iter::from_fn(take).map(&work).collect::<Result<Vec<R>>>();
        let workers: Vec<_> = (0..jobs).map(|_| scope.spawn(worker)).collect();

        let mut results = Vec::new();
        for worker in workers {
            results.extend(worker.join().map_err(|_| "a worker thread panicked")??);
        }
        Ok(results)
    })
}
