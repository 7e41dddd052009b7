//! Builds mutants and decides whether their tests catch them.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;
use std::{fs, thread};

use crate::Result;
use crate::sandbox::{Output, Sandbox};
use crate::table::Mutant;
use crate::workspace::Workspace;

/// The hang timeout of a suite's tests on unchanged code.
const CLEAN_SECONDS: u32 = 1800;
/// The exit code of `timeout` when the time is up.
pub(crate) const TIMED_OUT: i32 = 124;

/// Runs `mutants` on `jobs` threads and returns a line for each one that was not caught.
pub(crate) fn run_all(
    workspace: &Workspace,
    mut mutants: Vec<Mutant>,
    directory: &Path,
    jobs: u32,
    seconds: u32,
) -> Result<Vec<String>> {
    mutants.sort_by(|a, b| (&a.suite, &a.file).cmp(&(&b.suite, &b.file)));
    let mut groups: Vec<_> = mutants.chunk_by(|a, b| a.suite == b.suite).collect();
    // Largest first, so that the threads finish at about the same time.
    groups.sort_by_key(|group| std::cmp::Reverse(group.len()));
    let next = AtomicUsize::new(0);
    let work = |job: u32| -> Result<Vec<String>> {
        let sandbox = Sandbox::create(workspace, &directory.join(job.to_string()))?;
        let mut failures = Vec::new();
        while let Some(group) = groups.get(next.fetch_add(1, Ordering::Relaxed)) {
            failures.extend(run_group(&sandbox, group, seconds)?);
        }
        Ok(failures)
    };
    thread::scope(|scope| {
        let workers: Vec<_> =
            (0..jobs).take(groups.len()).map(|job| scope.spawn(move || work(job))).collect();
        let mut failures = Vec::new();
        for worker in workers {
            failures.extend(worker.join().map_err(|_| "a worker thread panicked")??);
        }
        Ok(failures)
    })
}

/// Runs the mutants of one suite, after checking that their tests pass on unchanged code.
fn run_group(sandbox: &Sandbox<'_>, group: &[Mutant], seconds: u32) -> Result<Vec<String>> {
    let tests: BTreeSet<_> = group.iter().map(|mutant| mutant.test.as_str()).collect();
    let mut arguments = vec!["--", "--include-ignored", "--exact", "--test-threads=1"];
    arguments.extend(&tests);
    let clean = sandbox.cargo_test(&group[0].suite, CLEAN_SECONDS, &arguments)?;
    if clean.code != Some(0) || !clean.log.contains(&format!("test result: ok. {} passed", tests.len())) {
        println!("{}\nexpected these tests to pass: {tests:?}", tail(&clean.log));
        let failure = |mutant: &Mutant| format!("{}: its clean run does not pass", mutant.name);
        return Ok(group.iter().map(failure).collect());
    }
    let mut failures = Vec::new();
    for mutant in group {
        let started = Instant::now();
        let (failure, log) = run_one(sandbox, mutant, seconds)?;
        println!("{}: {} ({:.1?})", mutant.name, failure.unwrap_or("caught"), started.elapsed());
        if let Some(failure) = failure {
            println!("{}", tail(&log));
            failures
                .push(format!("{}: {failure} ({} must show: {})", mutant.name, mutant.test, mutant.reason));
        }
    }
    Ok(failures)
}

/// Returns why the mutant was not caught, if it was not, and the output. Restores the mutated file.
fn run_one(sandbox: &Sandbox<'_>, mutant: &Mutant, seconds: u32) -> Result<(Option<&'static str>, String)> {
    let path = sandbox.path(&mutant.file);
    let original = fs::read_to_string(&path)?;
    fs::write(&path, mutant.apply(&original)?)?;
    let build = sandbox.cargo_test(&mutant.suite, seconds, &["--no-run"])?;
    let result = if build.code == Some(0) {
        let arguments =
            ["--", "--include-ignored", "--exact", &mutant.test, "--test-threads=1", "--nocapture"];
        let output = sandbox.cargo_test(&mutant.suite, seconds, &arguments)?;
        (why_not_caught(&output), output.log)
    } else {
        (Some("does not compile"), build.log)
    };
    fs::write(&path, original)?;
    Ok(result)
}

/// Returns `None` only if the test ran and failed with a panic: an assertion or a loom report.
fn why_not_caught(output: &Output) -> Option<&'static str> {
    if output.code == Some(TIMED_OUT) {
        return Some("timed out");
    }
    let Some((_, log)) = output.log.split_once("running 1 test") else { return Some("did not run its test") };
    if output.code == Some(0) {
        Some("NOT CAUGHT")
    } else if log.contains("exceeded maximum number of branches") || log.contains("too few executions") {
        Some("reached a limit of the model checker")
    } else if log.contains("signal: 11")
        || log.contains("overflowed its stack")
        || !log.contains("panicked at")
    {
        Some("crashed without a report")
    } else {
        None
    }
}

/// Returns the last lines of a log.
pub(crate) fn tail(log: &str) -> &str {
    log.rmatch_indices('\n').nth(25).map_or(log, |(at, _)| &log[at + 1..])
}

#[cfg(test)]
mod tests {
    use super::{Output, why_not_caught};

    #[test]
    fn only_a_panic_that_fails_the_test_is_a_catch() {
        let verdict = |code, log: &str| why_not_caught(&Output { code: Some(code), log: log.to_owned() });
        let panic = "running 1 test\nthread 'a' panicked at a.rs:1\n";
        assert_eq!(verdict(101, panic), None);
        assert_eq!(verdict(0, panic), Some("NOT CAUGHT"));
        assert_eq!(verdict(124, panic), Some("timed out"));
        assert_eq!(verdict(0, "running 0 tests"), Some("did not run its test"));
        assert_eq!(verdict(101, "running 1 test\n(signal: 6)"), Some("crashed without a report"));
        assert_eq!(verdict(101, &format!("{panic}(signal: 11)")), Some("crashed without a report"));
        assert_eq!(
            verdict(101, &format!("{panic}has overflowed its stack")),
            Some("crashed without a report")
        );
        let capped = format!("{panic}Model exceeded maximum number of branches");
        assert_eq!(verdict(101, &capped), Some("reached a limit of the model checker"));
    }
}
