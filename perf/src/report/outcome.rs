//! The complete, extensible result of a run.

use std::path::Path;
use std::{fmt, io};

use super::info::PROBE_METRICS;
use super::{Metric, RemoteRun, Report, RunInfo, Unit, directory, percentiles};
use crate::probe::SyncLatencies;
use crate::scenario::Scenario;
use crate::settings::ExtraSettings;
use crate::timeline::Latencies;

/// The result of [`Runner::run`](crate::Runner::run): a [`Report`] and any scenario-specific measurements.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Outcome {
    /// The verification result and the measurements that every run has.
    pub report: Report,
    /// `None` when rendering a bare [`Report`], which does not record these settings.
    pub(crate) extra: Option<ExtraSettings>,
    pub(crate) syncs: Option<SyncLatencies>,
    /// `None` if the broker ran in this process.
    pub(crate) remote: Option<RemoteRun>,
}

impl Outcome {
    /// Returns the machine-readable summary, including the sync probe's metrics if it ran.
    pub fn info(&self) -> RunInfo {
        let mut info = RunInfo { headline: self.headline(), ..RunInfo::of(&self.report) };
        if let Some(remote) = &self.remote {
            info.metrics = remote.metrics(&self.report);
        }
        let series = self.syncs.iter().flat_map(|syncs| [&syncs.per_sync, &syncs.group_commit]);
        let values = series.flat_map(|series| [0.5, 0.99, 1.0].map(|at| series.value_at_quantile(at) as f64));
        let metrics = PROBE_METRICS.into_iter().zip(values);
        info.metrics.extend(metrics.map(|(name, value)| Metric { name, value, unit: Unit::Micros }));
        info
    }

    /// Writes all report files to `folder`, which [`claim`](super::claim) prepares.
    ///
    /// # Errors
    /// Returns an error if a file cannot be written. The directory may then contain a partial report.
    pub fn write(&self, scenario: &Scenario, folder: &Path) -> io::Result<()> {
        directory::write_outcome(self, scenario, folder)
    }

    pub(super) fn headline(&self) -> String {
        let format = self.extra.map(|extra| extra.format);
        if let Some(remote) = &self.remote {
            return self.report.workload(format, &format!("over TCP to {}", remote.url));
        }
        let headline = self.report.headline(format);
        if self.extra.is_some_and(|extra| extra.replicate) {
            headline + ", replicated to a second broker"
        } else {
            headline
        }
    }

    /// Returns the label and formatted value of each row of the summary table.
    pub(super) fn rows(&self) -> Vec<(String, String)> {
        if let Some(remote) = &self.remote {
            return remote.rows(&self.report);
        }
        let mut rows = self.report.rows();
        let Some(syncs) = &self.syncs else { return rows };
        for (name, series) in
            [("probe: per sync", &syncs.per_sync), ("probe: group commit", &syncs.group_commit)]
        {
            let [p50, _, p99, _, max] = percentiles(series);
            rows.push((name.to_owned(), format!("p50 {p50}, p99 {p99}, max {max}")));
        }
        if let Some(slowest) = self.report.slowest() {
            let p99 = |series: &Latencies| series.value_at_quantile(0.99) as f64;
            let ratio = p99(&slowest.total()) / p99(&syncs.group_commit).max(1.0);
            rows.push((
                "probe: ratio".to_owned(),
                format!("end-to-end p99 is {ratio:.2}x the group commit p99"),
            ));
        }
        rows
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.report.write_text(f, &self.headline(), &self.rows())
    }
}
