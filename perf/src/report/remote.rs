//! The parts of a report that differ when the broker is a separate server.

use super::info::{LOAD_CPU, PROCESS_CPU, PUBLISHED, SERVER_CPU};
use super::{Metric, Report, Unit, whole};
use crate::text::count;

/// What a run against a server adds to its [`Report`].
#[derive(Clone, Debug)]
pub(crate) struct RemoteRun {
    pub(crate) url: String,
    /// The names of the topics, as one name or a range.
    pub(crate) topics: String,
    /// The server's CPU time in nanoseconds per delivered message, if its process ID was given.
    pub(crate) server_cpu: Option<f64>,
    /// The server's peak resident memory in bytes since it started, if its process ID was given.
    pub(crate) server_memory: Option<u64>,
    /// A description of the settings that had no effect.
    pub(crate) not_applied: String,
    /// The reason why the run's subscriptions could not be deleted, if they could not.
    pub(crate) cleanup_error: Option<String>,
}

impl RemoteRun {
    /// Returns the metrics of `report`, with the CPU time of this process labelled as the load generator's.
    pub(super) fn metrics(&self, report: &Report) -> Vec<Metric> {
        let mut metrics = report.metrics();
        for metric in metrics.iter_mut().filter(|metric| metric.name == PROCESS_CPU) {
            metric.name = LOAD_CPU;
        }
        metrics.extend(report.window.map(|window| Metric {
            name: PUBLISHED,
            value: window.ingress,
            unit: Unit::Rate,
        }));
        metrics.extend(self.server_cpu.map(|value| Metric { name: SERVER_CPU, value, unit: Unit::Nanos }));
        metrics
    }

    /// Returns the label and formatted value of each row of the summary table.
    pub(super) fn rows(&self, report: &Report) -> Vec<(String, String)> {
        let mut rows = report.delivery_rows();
        if let Some(window) = report.window {
            rows.insert(1, ("published".to_owned(), format!("{} messages/s", count(whole(window.ingress)))));
        }
        let mut row = |name: &str, value: String| rows.push((name.to_owned(), value));
        if let Some(nanos) = self.server_cpu {
            row("server CPU time", format!("{} per delivered message", Unit::Nanos.show(nanos)));
        }
        if let Some(bytes) = self.server_memory {
            row("server peak memory", format!("{} MiB since it started", count(bytes >> 20)));
        }
        let allocations =
            report.allocations.map_or(String::new(), |count| format!(" and {count:.2} allocations"));
        row(
            "load generator",
            format!("{} of CPU time{allocations} per message", Unit::Nanos.show(report.cpu)),
        );
        row("messages", report.messages_text());
        if report.settings.restarts.is_some() {
            row("restarts", format!("{} consumer reconnections", count(report.restarts)));
        }
        row("topics", self.topics.clone());
        row("not applied", self.not_applied.clone());
        if let Some(error) = &self.cleanup_error {
            row("subscriptions left", error.clone());
        }
        for what in report.disturbed() {
            row("system noise", what);
        }
        rows
    }
}
