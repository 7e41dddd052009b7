//! The results of a run, rendered as text, Markdown, HTML, CSV and JSON.

mod chart;
mod directory;
mod info;
mod outcome;
pub(crate) mod page;
mod remote;

use std::fmt;
use std::time::{Duration, SystemTime};

use folio_broker::PayloadFormat;

pub(crate) use self::chart::{Axis, Chart, Line, Scale, Style, hue};
pub(crate) use self::directory::percentile;
pub use self::directory::{claim, write};
pub use self::info::RunInfo;
pub use self::outcome::Outcome;
pub(crate) use self::remote::RemoteRun;

use crate::machine::{Before, Beside};
use crate::settings::{Keys, Settings, Storage};
use crate::text::{count, micros, short};
use crate::timeline::{Latencies, Timeline};
use crate::verdict::Verdict;
use crate::window::{Sample, Window};

/// The measurements and verification result of a run.
#[derive(Clone, Debug)]
pub struct Report {
    /// The scenario name.
    pub name: String,
    /// The resolved settings.
    pub settings: Settings,
    /// The start time.
    pub began_at: SystemTime,
    /// A description of the hardware and operating system.
    pub machine: String,
    /// The state of the machine before the run, if the caller sampled it.
    pub before: Option<Before>,
    /// System noise during the run, if the platform reports it.
    pub beside: Option<Beside>,
    /// The longest sleep of the run loop, which polls every 5 ms. A large value means the process was paused.
    pub stood_still: Duration,
    /// Peak resident memory in bytes, if the platform reports it.
    pub most_memory: Option<u64>,
    /// The verification result.
    pub verdict: Verdict,
    /// Number of messages stored, excluding warm-up.
    pub messages: u64,
    /// Seconds from the start of the measurement until all messages were delivered.
    pub seconds: f64,
    /// Seconds from the start of the measurement until all messages were stored.
    pub sending: f64,
    /// Steady-state throughput, or `None` if the run was too short.
    pub window: Option<Window>,
    /// The largest sampled number of stored but undelivered messages.
    pub most_backlog: u64,
    /// Message counts, sampled every 100 ms.
    pub samples: Vec<Sample>,
    /// CPU time of the process, excluding the sync probe, in nanoseconds per message.
    pub cpu: f64,
    /// CPU time by thread name, in nanoseconds per message. Empty if the platform does not report it.
    pub threads: Vec<(String, f64)>,
    /// Allocations per message, if they were counted.
    pub allocations: Option<f64>,
    /// Number of entries read, as `(from cache, from storage)`.
    pub reads: (u64, u64),
    /// Number of ledgers, as `(created, trimmed)`.
    pub ledgers: (u64, u64),
    /// Average number of messages per job submitted to a ledger worker.
    pub batch: f64,
    /// Number of consumer restarts.
    pub restarts: u64,
    /// Publish latency, from sending a message to its receipt.
    pub publish: Timeline,
    /// End-to-end latency of each application, from sending a message to consuming it.
    pub applications: Vec<Timeline>,
}

/// How well consumers kept up with producers.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct KeptUp {
    /// Ratio of the delivery rate to the publish rate in the steady-state window.
    pub egress: f64,
    /// The largest sampled number of stored but undelivered messages.
    pub backlog: u64,
    /// The acceptable backlog: the in-flight limit, plus all receive queues, plus 50 ms of publishing.
    pub bound: u64,
}

impl KeptUp {
    /// The minimum ratio of delivery rate to publish rate that counts as keeping up.
    pub const LEAST_EGRESS: f64 = 0.97;

    /// Returns `true` if `egress` is at least [`Self::LEAST_EGRESS`] and `backlog` is within `bound`.
    pub fn is_good(&self) -> bool {
        self.egress >= Self::LEAST_EGRESS && self.backlog <= self.bound
    }
}

impl fmt::Display for KeptUp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { egress, backlog, bound } = self;
        if self.is_good() {
            return write!(f, "yes: delivered at {egress:.3}x the publish rate, backlog within limit");
        }
        write!(f, "no: delivered at {egress:.3}x the publish rate")?;
        if backlog > bound {
            write!(f, ", peak backlog {} exceeded the limit of {}", count(*backlog), count(*bound))?;
        }
        Ok(())
    }
}

/// The reported quantiles and their labels.
pub(crate) const PERCENTILES: [(f64, &str); 5] =
    [(0.5, "p50"), (0.9, "p90"), (0.99, "p99"), (0.999, "p99.9"), (1.0, "max")];

/// Returns the formatted latency at each of [`PERCENTILES`].
pub(crate) fn percentiles(latencies: &Latencies) -> [String; 5] {
    PERCENTILES.map(|(quantile, _)| micros(latencies.value_at_quantile(quantile) as f64))
}

/// A measurement that is compared across runs.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Metric {
    /// The metric's key in `run-info.json`.
    pub name: &'static str,
    /// The measured value.
    pub value: f64,
    /// The unit of `value`.
    pub unit: Unit,
}

/// The unit of a [`Metric`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    /// Messages per second.
    Rate,
    /// Nanoseconds.
    Nanos,
    /// Microseconds.
    Micros,
    /// Messages.
    Messages,
}

impl Unit {
    /// Formats `value` in this unit.
    pub(crate) fn show(self, value: f64) -> String {
        match self {
            Self::Rate => format!("{}/s", short(value)),
            Self::Nanos => format!("{} ns", count(whole(value))),
            Self::Micros => micros(value),
            Self::Messages => short(value),
        }
    }
}

impl Report {
    /// Returns how well consumers kept up.
    ///
    /// Returns `None` if the run has no steady-state window or `producers.unread` throttles the producers.
    pub fn kept_up(&self) -> Option<KeptUp> {
        let window = self.window.filter(|_| self.settings.producers.unread == 0)?;
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "a small non-negative count"
        )]
        let in_50_ms = (window.ingress * 0.05) as u64;
        Some(KeptUp {
            egress: window.egress / window.ingress,
            backlog: self.most_backlog,
            bound: self.settings.on_their_way() + in_50_ms,
        })
    }

    /// Returns the messages delivered per second in the steady-state window, or else over the whole run.
    pub fn egress(&self) -> f64 {
        self.window.map_or(self.messages as f64 / self.seconds.max(1e-9), |window| window.egress)
    }

    /// Returns the end-to-end latencies of the application with the highest p99.
    pub(crate) fn slowest(&self) -> Option<&Timeline> {
        self.applications.iter().max_by_key(|latency| latency.total().value_at_quantile(0.99))
    }

    /// Returns the metrics used in comparisons, starting with the delivery rate.
    pub fn metrics(&self) -> Vec<Metric> {
        let (publish, arrival) = (self.publish.total(), self.slowest().map(Timeline::total));
        let at = |latencies: &Latencies, quantile| latencies.value_at_quantile(quantile) as f64;
        let mut all = vec![
            Metric { name: "delivered", value: self.egress(), unit: Unit::Rate },
            Metric { name: info::PROCESS_CPU, value: self.cpu, unit: Unit::Nanos },
            Metric { name: "publish p50", value: at(&publish, 0.5), unit: Unit::Micros },
            Metric { name: "publish p99", value: at(&publish, 0.99), unit: Unit::Micros },
        ];
        if let Some(arrival) = arrival {
            all.push(Metric { name: "end to end p50", value: at(&arrival, 0.5), unit: Unit::Micros });
            all.push(Metric { name: "end to end p99", value: at(&arrival, 0.99), unit: Unit::Micros });
        }
        all.push(Metric { name: "most backlog", value: self.most_backlog as f64, unit: Unit::Messages });
        let worker_cpu = self.cpu_of(|name| ["ledger", "dispatch"].contains(&name));
        for (name, value) in [(info::BROKER_CPU, self.cpu_of(is_broker)), (info::WORKER_CPU, worker_cpu)] {
            all.extend(value.map(|value| Metric { name, value, unit: Unit::Nanos }));
        }
        all
    }

    /// Returns warnings about system noise before and during the run.
    pub fn disturbed(&self) -> Vec<String> {
        let before =
            self.before.iter().flat_map(Before::disturbed).map(|what| format!("{what} before the run"));
        let beside = self.beside.iter().flat_map(Beside::disturbed);
        let still = (self.stood_still > Duration::from_secs(1))
            .then(|| format!("the process was paused for {:.1} s", self.stood_still.as_secs_f64()));
        before.chain(beside).chain(still).collect()
    }

    /// Returns CPU time by thread name in descending order, omitting shares of 0.5% or less.
    pub(crate) fn threads_by_time(&self) -> Vec<(String, f64)> {
        let mut threads = self.threads.clone();
        threads.retain(|(_, nanos)| *nanos * 200.0 > self.cpu);
        threads.sort_by(|one, other| other.1.total_cmp(&one.1));
        threads
    }

    /// Returns the fraction of CPU time used by producer and consumer threads, if available.
    pub fn load_share(&self) -> Option<f64> {
        let sum: f64 = self.threads.iter().map(|(_, nanos)| nanos).sum();
        let load = self.threads.iter().filter(|(name, _)| is_load(name)).map(|(_, nanos)| nanos).sum::<f64>();
        (sum > 0.0).then_some(load / sum)
    }

    /// Returns the CPU time of the threads with matching names, in nanoseconds per message, if available.
    fn cpu_of(&self, matches: impl Fn(&str) -> bool) -> Option<f64> {
        let threads = self.threads.iter().filter(|(name, _)| matches(name));
        threads.map(|(_, nanos)| *nanos).reduce(|sum, nanos| sum + nanos)
    }

    /// Returns the verdict as text, which mentions order only if the run checked it.
    fn verdict_text(&self) -> String {
        let mut text = String::new();
        // Writing to a string cannot fail.
        let _written =
            self.verdict.describe(&mut text, self.settings.consumers.sharing.keeps_keys_in_order());
        text
    }

    fn write_text(
        &self,
        f: &mut fmt::Formatter<'_>,
        headline: &str,
        rows: &[(String, String)],
    ) -> fmt::Result {
        writeln!(f, "{}\n{headline}\n", self.name)?;
        for (name, value) in rows {
            writeln!(f, "  {name:<21} {value}")?;
        }
        write!(f, "\n{}", self.verdict_text())
    }

    /// Returns a one-line description of the workload.
    fn headline(&self, format: Option<PayloadFormat>) -> String {
        let storage = match self.settings.broker.storage {
            Storage::Synced => "synced to disk",
            Storage::Written => "written to disk",
            Storage::Memory => "in memory",
        };
        self.workload(format, storage)
    }

    /// Returns a [`headline`](Self::headline) in which `destination` says where the messages go.
    fn workload(&self, format: Option<PayloadFormat>, destination: &str) -> String {
        let Settings { producers, consumers, payload_bytes, topics, keys, .. } = &self.settings;
        let devices = if let Keys::Devices(count) = keys {
            format!("{} devices, ", short((*count).into()))
        } else {
            String::new()
        };
        let topics = if *topics > 1 { format!(" in {topics} topics") } else { String::new() };
        let applications = if consumers.applications > 1 {
            format!("{} applications of ", consumers.applications)
        } else {
            String::new()
        };
        let format = format.map_or("", format_note);
        let rate = rate_note(self.settings.rate.unwrap_or(0));
        let throttled = throttle_note(producers.unread);
        format!(
            "{devices}{} producer{} on {} thread{}, {applications}{} {} consumer{}{topics}, \
             {} bytes per message{format}, {destination}{rate}{throttled}",
            producers.count,
            if producers.count > 1 { "s" } else { "" },
            producers.threads,
            if producers.threads > 1 { "s" } else { "" },
            consumers.count,
            consumers.sharing.name(),
            if consumers.count > 1 { "s" } else { "" },
            count(*payload_bytes as u64),
        )
    }

    /// Returns the rows of the summary table on throughput, backlog and latency.
    fn delivery_rows(&self) -> Vec<(String, String)> {
        let mut rows = Vec::new();
        let mut row = |name: &str, value: String| rows.push((name.to_owned(), value));
        let stored = match self.window {
            Some(window) => format!(
                "{} messages/s over {:.1} s of steady state",
                count(whole(window.egress)),
                window.seconds,
            ),
            None => format!("{} messages/s (run too short for steady state)", count(whole(self.egress()))),
        };
        row("delivered", stored);
        let kept_up = match (self.kept_up(), self.settings.producers.unread) {
            (Some(kept_up), _) => kept_up.to_string(),
            (None, 0) => "unknown".to_owned(),
            (None, _) => "not assessed: producers.unread throttles the producers".to_owned(),
        };
        row("consumers kept up", kept_up);
        row(
            "peak backlog",
            format!("{} messages ({} samples)", count(self.most_backlog), self.samples.len()),
        );
        let line = |latencies: &Timeline| {
            let [p50, _, p99, p999, max] = percentiles(&latencies.total());
            format!("p50 {p50}, p99 {p99}, p99.9 {p999}, max {max}")
        };
        row("publish latency", line(&self.publish));
        if let Some(slowest) = self.slowest() {
            row("end-to-end latency", line(slowest));
        }
        rows
    }

    /// Returns the value of the row on the number of messages.
    fn messages_text(&self) -> String {
        format!("{} in {:.1} s, all stored after {:.1} s", count(self.messages), self.seconds, self.sending)
    }

    /// Returns the label and formatted value of each row of the summary table.
    pub(crate) fn rows(&self) -> Vec<(String, String)> {
        let mut rows = self.delivery_rows();
        let mut row = |name: &str, value: String| rows.push((name.to_owned(), value));
        let load = self
            .load_share()
            .map_or(String::new(), |load| format!(", {:.0}% in producers and consumers", load * 100.0));
        row("CPU time", format!("{} per message{load}", Unit::Nanos.show(self.cpu)));
        if let Some(nanos) = self.cpu_of(is_broker) {
            row("broker CPU time", format!("{} per message", Unit::Nanos.show(nanos)));
        }
        let threads = self.threads_by_time().into_iter().map(|(name, nanos)| format!("{name} {nanos:.0}"));
        let threads: Vec<_> = threads.take(6).collect();
        if !threads.is_empty() {
            row("CPU by thread (ns)", threads.join(", "));
        }
        row("messages", self.messages_text());
        if let Some(allocations) = self.allocations {
            row("allocations", format!("{allocations:.2} per message"));
        }
        row("append batching", format!("{:.1} messages per ledger job", self.batch));
        row("reads", format!("{} from the cache, {} from storage", count(self.reads.0), count(self.reads.1)));
        row("ledgers", format!("{} created, {} trimmed", count(self.ledgers.0), count(self.ledgers.1)));
        if self.settings.restarts.is_some() {
            row("restarts", format!("{} consumer reconnections", count(self.restarts)));
        }
        if let Some(most) = self.most_memory {
            row("peak memory", format!("{} MiB", count(most >> 20)));
        }
        for what in self.disturbed() {
            row("system noise", what);
        }
        rows
    }
}

/// Returns the part of a headline that states the payload format. It must be the same in all builds.
fn format_note(format: PayloadFormat) -> &'static str {
    if format == PayloadFormat::Raw { ", raw format" } else { ", entries format" }
}

/// Returns the part of a headline that states `rate`, or an empty string if it is 0.
fn rate_note(rate: u64) -> String {
    if rate == 0 { String::new() } else { format!(", target rate {}/s", count(rate)) }
}

/// Returns the suffix of a headline for a `producers.unread` limit, or an empty string if it is 0.
fn throttle_note(unread: u64) -> String {
    if unread == 0 { String::new() } else { format!(", throttled at {} unread entries", count(unread)) }
}

/// Returns `true` if `name` is the name of a broker pool, or of a storage or timer thread.
fn is_broker(name: &str) -> bool {
    matches!(name, "ledger" | "dispatch" | "eviction")
        || name.starts_with("folio-")
        || name.starts_with("remote-")
}

/// Returns `true` if `name` is the name of a load generator (producer or consumer) thread.
pub(crate) fn is_load(name: &str) -> bool {
    name.starts_with("producer") || name.starts_with("consumer")
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "rates are non-negative and fit in `u64`"
)]
fn whole(rate: f64) -> u64 {
    rate.round() as u64
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.write_text(f, &self.headline(None), &self.rows())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keep_up_verdict_states_its_reason() {
        for (egress, backlog, good, says) in [
            (0.99, 100, true, "yes: delivered at 0.990x the publish rate, backlog within limit"),
            (0.96, 100, false, "no: delivered at 0.960x the publish rate"),
            (
                1.0,
                1_001,
                false,
                "no: delivered at 1.000x the publish rate, peak backlog 1,001 exceeded the limit of 100",
            ),
            (f64::NAN, 0, false, "no: delivered at NaNx the publish rate"),
        ] {
            let kept_up = KeptUp { egress, backlog, bound: 100 };
            assert_eq!((kept_up.is_good(), kept_up.to_string().as_str()), (good, says));
        }
    }
}
