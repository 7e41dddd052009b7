//! The entry points for running a scenario.

use std::fmt;
use std::sync::atomic::AtomicBool;

use crate::progress::Progress;
use crate::report::{Outcome, Report};
use crate::run::{RunError, execute};
use crate::scenario::Scenario;

/// A builder that runs a scenario. See the [crate documentation](crate) for an example.
#[must_use = "a runner does nothing until `run` is called"]
pub struct Runner<'a> {
    scenario: &'a Scenario,
    stop: Option<&'a AtomicBool>,
    on_progress: Box<dyn FnMut(&Progress) + 'a>,
}

impl<'a> Runner<'a> {
    /// Creates a runner for `scenario`.
    pub fn new(scenario: &'a Scenario) -> Self {
        Self { scenario, stop: None, on_progress: Box::new(|_| ()) }
    }

    /// Ends the run gracefully when `flag` is set.
    pub fn stop_flag(self, flag: &'a AtomicBool) -> Self {
        Self { stop: Some(flag), ..self }
    }

    /// Calls `callback` with the progress about every 100 ms.
    pub fn on_progress(self, callback: impl FnMut(&Progress) + 'a) -> Self {
        Self { on_progress: Box::new(callback), ..self }
    }

    /// Runs the scenario and returns its results.
    ///
    /// # Errors
    /// Returns an error if setup, a consumer restart, the sync probe or shutdown fails, or if a producer thread
    /// exits unexpectedly. Verification failures and timeouts are reported in [`Report::verdict`] instead.
    pub fn run(mut self) -> Result<Outcome, RunError> {
        execute(self.scenario, self.stop.unwrap_or(&AtomicBool::new(false)), &mut self.on_progress)
    }
}

impl fmt::Debug for Runner<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Runner").field("scenario", &self.scenario.name).finish_non_exhaustive()
    }
}

/// Runs a scenario with a [`Runner`] and returns only [`Outcome::report`].
///
/// Setting `stop` ends the run gracefully. `tell` is called with the progress about every 100 ms.
///
/// # Errors
/// See [`Runner::run`].
pub fn run(
    scenario: &Scenario,
    stop: &AtomicBool,
    tell: &mut dyn FnMut(&Progress),
) -> Result<Report, RunError> {
    Ok(Runner::new(scenario).stop_flag(stop).on_progress(tell).run()?.report)
}
