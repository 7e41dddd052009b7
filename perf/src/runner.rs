//! The entry points for running a scenario.

use std::fmt;
use std::sync::atomic::AtomicBool;

use folio_client::Client;

use crate::progress::Progress;
use crate::report::{Outcome, Report};
use crate::run::RunError;
use crate::scenario::Scenario;
use crate::{local, remote};

/// A builder that runs a scenario. See the [crate documentation](crate) for an example.
#[must_use = "a runner does nothing until `run` is called"]
pub struct Runner<'a> {
    scenario: &'a Scenario,
    url: Option<String>,
    client: Option<Client>,
    server_pid: Option<u32>,
    stop: Option<&'a AtomicBool>,
    on_progress: Box<dyn FnMut(&Progress) + 'a>,
}

impl<'a> Runner<'a> {
    /// Creates a runner for `scenario`.
    pub fn new(scenario: &'a Scenario) -> Self {
        Self {
            scenario,
            url: None,
            client: None,
            server_pid: None,
            stop: None,
            on_progress: Box::new(|_| ()),
        }
    }

    /// Runs against the server at `pulsar://host:port` instead of an in-process broker.
    ///
    /// The run uses new topics in `public/default`, and one TCP connection for each producer and consumer.
    /// Render the result with the methods of [`Outcome`]: the CPU time, memory and allocations in its bare
    /// [`Report`] are those of the load generator, and the figures on reads, ledgers and batching are
    /// meaningless.
    pub fn url(self, url: impl Into<String>) -> Self {
        Self { url: Some(url.into()), ..self }
    }

    /// Connects with `client`, which can have a token and trusted certificates.
    ///
    /// It must have been created for the [`url`](Self::url), which the report shows.
    pub fn client(self, client: Client) -> Self {
        Self { client: Some(client), ..self }
    }

    /// Also measures the CPU time and peak memory of the server at [`url`](Self::url).
    ///
    /// The server must be the process `pid` on this machine, which must run Linux.
    pub fn server_pid(self, pid: u32) -> Self {
        Self { server_pid: Some(pid), ..self }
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
    /// Returns an error if setup, a consumer restart, the sync probe, a connection or shutdown fails, or if a
    /// producer thread exits unexpectedly. Verification failures and timeouts are reported in
    /// [`Report::verdict`] instead.
    ///
    /// # Panics
    /// A run with a [`url`](Self::url) panics if it is started from asynchronous code on a tokio runtime.
    pub fn run(mut self) -> Result<Outcome, RunError> {
        let (scenario, never) = (self.scenario, AtomicBool::new(false));
        // The caller may have changed the public settings since the scenario was loaded.
        if let Some((path, why)) = scenario.extra.conflict(&scenario.settings) {
            return Err(RunError::Settings(format!("`{path}` {why}")));
        }
        let (stop, on_progress) = (self.stop.unwrap_or(&never), &mut self.on_progress);
        match (&self.url, self.server_pid) {
            (Some(url), pid) => remote::execute(scenario, url, self.client, pid, stop, on_progress),
            (None, Some(_)) => Err(RunError::Settings("a server's process ID requires its URL".to_owned())),
            (None, None) if self.client.is_some() => {
                Err(RunError::Settings("a client requires its URL".to_owned()))
            }
            (None, None) => local::execute(scenario, stop, on_progress),
        }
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
