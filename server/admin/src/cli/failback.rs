//! `folio failback`: prepares and checks the way back from Folio to Pulsar, through the admin APIs of both sides.
//!
//! Folio's replicators carry the messages and the positions. The commands store no state of their own, so a
//! repetition resumes an interrupted run.

mod backlog;
mod check;
mod entries;
mod findings;
mod limits;
mod options;
mod prepare;
mod registration;
mod report;
mod retention;
mod topics;

use std::collections::BTreeSet;
use std::fmt::Display;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use self::findings::Findings;
pub use self::options::Failback;
use self::options::{Action, Scope, rename_flags};
use self::report::Report;
use super::migrate::api::{Api, Error, Result};
use super::migrate::lookup::EntryLookup;
use super::migrate::parallel;

/// The shortest pause before topics that are still catching up are examined again.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(3);

struct Run<'a> {
    scope: &'a Scope,
    pulsar: Api<'a>,
    folio: Api<'a>,
    entries: EntryLookup,
    report: Report,
}

impl Failback {
    /// Runs the subcommand. Clears `good` if something was refused, has failed or is unsafe.
    ///
    /// Fails if the command cannot start, or cannot write its output.
    pub fn run(&self, good: &mut bool) -> std::result::Result<(), String> {
        let scope = match &self.action {
            Action::Prepare(options) => &options.scope,
            Action::Check(options) => &options.scope,
        };
        let pulsar = scope.connection.pulsar_client().map_err(|cause| rename_flags(&cause))?;
        let folio = scope.connection.folio_client().map_err(|cause| rename_flags(&cause))?;

        let command = async {
            let pulsar = Api::connect("Pulsar", &pulsar).await?;
            let service_url = scope.connection.pulsar_service_url(&pulsar);
            let run = Run {
                scope,
                pulsar,
                folio: Api::connect("Folio", &folio).await?,
                entries: EntryLookup::new(service_url, "--pulsar-service-url"),
                report: Report::default(),
            };
            tokio::select! {
                verdict = run.perform(&self.action) => run.report.finish(verdict?),
                never = run.report.show_progress() => match never {},
            }
        };
        *good = folio.block_on(Box::pin(command)).map_err(|error| error.to_string())?;
        Ok(())
    }
}

impl Run<'_> {
    /// Returns the last line of the output.
    async fn perform(&self, action: &Action) -> Result<&'static str> {
        self.check_sides().await?;
        match action {
            Action::Prepare(options) => Box::pin(self.prepare(options)).await,
            Action::Check(options) => Ok(Box::pin(self.check(options)).await),
        }
    }

    fn namespaces(&self) -> BTreeSet<&str> {
        self.scope.namespaces.iter().map(String::as_str).collect()
    }

    async fn check_sides(&self) -> Result<()> {
        let is_folio = |side: &Api<'_>| side.setting("etcdQuotaBytes").is_some();
        if is_folio(&self.pulsar) {
            return Err(Error::new("--pulsar must name Apache Pulsar, but names a Folio server"));
        }
        if !is_folio(&self.folio) {
            return Err(Error::new("--folio must name a Folio server"));
        }
        if self.pulsar.cluster == self.folio.cluster {
            let name = &self.folio.cluster;
            return Err(Error::new(format!(
                "both clusters are named {name:?}, so Folio needs another `clusterName`"
            )));
        }

        for namespace in self.namespaces() {
            for side in [&self.folio, &self.pulsar] {
                if side.find::<serde_json::Value>(&format!("namespaces/{namespace}")).await?.is_null() {
                    return Err(Error::new(format!("{} has no namespace {namespace}", side.name)));
                }
            }
        }
        Ok(())
    }

    /// Runs `step` for each of `topics`, and reports its failures. Returns the other topics, with their results.
    async fn for_each<T: Display, R>(
        &self,
        stage: &str,
        topics: Vec<T>,
        step: impl AsyncFn(&T) -> Result<R>,
    ) -> Result<Vec<(T, R)>> {
        self.report.begin_stage(stage, topics.len());
        parallel::for_each(topics, step, |topic, error| self.report.finish_topic(topic, error)).await
    }

    /// Like [`for_each`](Self::for_each), but reports the findings, and repeats `step` while they may be transient.
    ///
    /// It gives up once no topic has finished, and the replication backlog has not shrunk, for the time of `--wait`.
    async fn settle<T: Display, R>(
        &self,
        stage: &str,
        mut topics: Vec<T>,
        step: impl AsyncFn(&T) -> Result<(Findings, R)>,
    ) -> Result<Vec<(T, R)>> {
        let patience = Duration::from_secs(self.scope.wait.into());
        let mut stage = stage.to_owned();
        let mut least_remaining = (usize::MAX, u64::MAX);
        let mut advanced_at = Instant::now();
        let mut results = Vec::new();

        loop {
            let started_at = Instant::now();
            let round = self.for_each(&stage, std::mem::take(&mut topics), &step).await?;
            let waiting =
                round.iter().map(|(_, (findings, _))| findings).filter(|each| each.awaited().is_some());
            let remaining = (waiting.clone().count(), waiting.map(|findings| findings.unsent_entries).sum());
            if remaining < least_remaining {
                least_remaining = remaining;
                advanced_at = Instant::now();
            }

            let may_wait = advanced_at.elapsed() < patience;
            for (topic, (findings, result)) in round {
                if let Some(awaited) = findings.awaited().filter(|_| may_wait) {
                    stage = format!("waiting ({awaited})");
                    topics.push(topic);
                } else {
                    findings.print(&self.report);
                    results.push((topic, result));
                }
            }

            if topics.is_empty() {
                return Ok(results);
            }
            self.report.begin_stage(&stage, topics.len());

            // Polling many topics must leave the servers time for the work that it waits for.
            sleep(started_at.elapsed().clamp(POLL_INTERVAL, MAX_POLL_INTERVAL)).await;
        }
    }
}
