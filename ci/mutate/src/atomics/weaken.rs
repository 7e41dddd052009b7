//! Checks that a model fails when an ordering is weakened, or a read-modify-write is split.

use std::fmt;
use std::time::{Duration, Instant};

use super::models::{Model, in_parallel};
use super::operation::Weakening;
use super::package::Package;
use crate::Result;
use crate::run::TIMED_OUT;
use crate::sandbox::Output;

/// The files of `folio-sync` whose assertions are about a model or its settings, and not about the product.
const RUNNER_FILES: [&str; 2] = ["test_util/model.rs", "test_util/probe.rs"];

/// The result of one model with a weakened ordering.
#[derive(Debug, PartialEq)]
enum Verdict<'a> {
    Passed,
    /// The model found a fault of the given kind.
    Caught(&'static str),
    /// The model failed for the given reason, which shows nothing about the ordering.
    Inconclusive(&'a str),
}

/// Tries each weakening on `models`, which are sorted by time, and returns a line for each failure.
pub(super) fn check(
    package: &Package,
    weakenings: &[Weakening<'_>],
    models: &[Model],
) -> Result<Vec<String>> {
    let results = in_parallel(weakenings, |weakening| {
        let started = Instant::now();
        let finding = search(weakening, models)?;
        let is_listed = package.exceptions.explains(weakening);
        println!(
            "{weakening}: {finding}{} ({:.1?})",
            if is_listed { ", and listed" } else { "" },
            started.elapsed()
        );

        let table = package.table();
        let failure = match (&finding, is_listed) {
            (Finding::Caught { .. }, false) | (Finding::Survived { .. }, true) => None,
            (Finding::Caught { .. }, true) => {
                Some(format!("{weakening} is caught, so remove it from {table}"))
            }
            (Finding::Survived { .. }, false) => {
                Some(format!("{weakening} is caught by no model, and is not in {table}"))
            }
            // A lost wake-up can look like this, so an exception does not cover it.
            (Finding::Unclear { test, .. }, _) => Some(format!(
                "{weakening} breaks {test}, but needs a model that reports a race or fails an assertion"
            )),
        };
        Ok((matches!(finding, Finding::Caught { .. }), failure))
    })?;

    let caught = results.iter().filter(|(is_caught, _)| *is_caught).count();
    println!("atomics: {}: {caught} of {} weakenings caught", package.name(), weakenings.len());
    Ok(results.into_iter().filter_map(|(_, failure)| failure).collect())
}

/// The result of all models with a weakened ordering.
enum Finding<'a> {
    Caught {
        fault: &'static str,
        test: &'a str,
    },
    /// No model caught it, but this one did not pass either.
    Unclear {
        why: String,
        test: &'a str,
    },
    /// This many models passed.
    Survived {
        models: usize,
    },
}

impl fmt::Display for Finding<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Caught { fault, test } => write!(f, "{fault} in {test}"),
            Self::Unclear { why, test } => write!(f, "NO CATCH in {test}: {why}"),
            Self::Survived { models } => write!(f, "NOT CAUGHT by {models} models"),
        }
    }
}

/// Runs the models that reach the operation, until one catches the weakening.
fn search<'a>(weakening: &Weakening<'_>, models: &'a [Model]) -> Result<Finding<'a>> {
    let location = weakening.operation.location();
    let candidates: Vec<_> =
        models.iter().filter(|model| model.recording.locations.contains(&location)).collect();

    let (variable, value) = weakening.setting();
    let mut finding = Finding::Survived { models: candidates.len() };
    for model in candidates {
        // A weaker ordering allows more executions.
        let timeout = 10 * model.recording.duration + Duration::from_secs(30);
        let output = model.run(variable, &value, timeout)?;

        let why = match judge(&output) {
            Verdict::Passed => continue,
            Verdict::Caught(_) if model.recording.panics => "it also panics on unchanged code",
            Verdict::Caught(fault) => return Ok(Finding::Caught { fault, test: &model.test }),
            Verdict::Inconclusive(why) => why,
        };
        finding = Finding::Unclear { why: why.to_owned(), test: &model.test };
    }
    Ok(finding)
}

/// Judges a run by its first panic. Later panics and crashes are only consequences of unwinding under loom.
fn judge(output: &Output) -> Verdict<'_> {
    match output.code {
        Some(0) => return Verdict::Passed,
        Some(TIMED_OUT) => return Verdict::Inconclusive("timed out"),
        _ => {}
    }
    let Some((_, report)) = output.log.split_once("panicked at ") else {
        return Verdict::Inconclusive("crashed without a report");
    };

    let mut lines = report.lines();
    let location = lines.next().unwrap_or_default();
    let message = lines.find(|line| !line.is_empty()).unwrap_or_default();
    // Cargo passes relative paths to the compiler only for the workspace's own files.
    let is_in_checker = location.starts_with('/') || RUNNER_FILES.iter().any(|file| location.contains(file));

    if message.starts_with("Causality violation") {
        Verdict::Caught("a race")
    } else if is_in_checker {
        Verdict::Inconclusive(message)
    } else {
        Verdict::Caught("a failed assertion")
    }
}

#[cfg(test)]
mod tests {
    use super::{Output, Verdict, judge};

    const LOOM: &str = "/registry/loom-0.7.3/src/rt/path.rs:1:1";
    const RUNNER: &str = "primitives/sync/src/test_util/model.rs:1:1";
    const ASSERTION: (&str, &str) = ("primitives/turn/src/models.rs:1:1", "left != right");

    /// Returns the output of a test that panicked at each location, with each message.
    fn output(code: Option<i32>, panics: &[(&str, &str)]) -> Output {
        let reports: Vec<_> =
            panics.iter().map(|(at, message)| format!("thread 'a' panicked at {at}:\n{message}\n")).collect();
        Output { code, log: reports.concat() }
    }

    #[test]
    fn race_or_assertion_is_a_catch_even_if_the_process_then_aborts() {
        let race = (LOOM, "\nCausality violation: Concurrent read and write accesses.");
        assert_eq!(judge(&output(Some(101), &[race])), Verdict::Caught("a race"));
        assert_eq!(judge(&output(None, &[race, (LOOM, "Arc is released")])), Verdict::Caught("a race"));
        assert_eq!(judge(&output(Some(101), &[ASSERTION])), Verdict::Caught("a failed assertion"));
    }

    #[test]
    fn timeout_or_crash_is_no_catch() {
        assert_eq!(judge(&output(Some(0), &[ASSERTION])), Verdict::Passed);
        assert_eq!(judge(&output(Some(124), &[ASSERTION])), Verdict::Inconclusive("timed out"));
        assert_eq!(judge(&output(None, &[])), Verdict::Inconclusive("crashed without a report"));
    }

    #[test]
    fn other_failure_of_the_checker_is_no_catch() {
        let failures = [
            (LOOM, "Model exceeded maximum number of branches."),
            (LOOM, "deadlock; threads = []"),
            (RUNNER, "model a: too few executions (3)"),
        ];
        for failure in failures {
            assert_eq!(judge(&output(Some(101), &[failure, ASSERTION])), Verdict::Inconclusive(failure.1));
        }
    }
}
