//! Writes the report directory of a run: HTML, Markdown, charts and raw data.

use std::fmt::Write;
use std::io;
use std::path::Path;
use std::time::Duration;

use hdrhistogram::serialization::V2DeflateSerializer;
use hdrhistogram::serialization::interval_log::{IntervalLogWriterBuilder, Tag};
use maud::{Markup, html};

use super::info::{FILE, POINTS, RunInfo, SETTINGS_FILE};
use super::{
    Axis, Chart, Line, Outcome, PERCENTILES, Report, Scale, Style, Unit, is_load, page, percentiles,
};
use crate::scenario::Scenario;
use crate::text::{date, micros, seconds, short};
use crate::timeline::{Latencies, Timeline};
use crate::window::fewer;

/// Creates the report directory `folder`, or accepts an existing empty one.
///
/// # Errors
/// Returns an error if the directory cannot be created or read, or is not empty.
pub fn claim(folder: &Path) -> io::Result<()> {
    std::fs::create_dir_all(folder)?;
    if std::fs::read_dir(folder)?.next().is_some() {
        return Err(io::Error::new(io::ErrorKind::DirectoryNotEmpty, "directory is not empty"));
    }
    Ok(())
}

/// Writes all report files to `folder`, which [`claim`] prepares.
///
/// Use [`Outcome::write`] to include the payload format and the results of the sync probe.
///
/// # Errors
/// Returns an error if a file cannot be written. The directory may then contain a partial report.
pub fn write(report: &Report, scenario: &Scenario, folder: &Path) -> io::Result<()> {
    Outcome { report: report.clone(), extra: None, syncs: None, remote: None }.write(scenario, folder)
}

pub(super) fn write_outcome(outcome: &Outcome, scenario: &Scenario, folder: &Path) -> io::Result<()> {
    let report = &outcome.report;
    let put = |name: &str, text: &str| std::fs::write(folder.join(name), text);
    let charts = charts(report);
    for (name, chart) in &charts {
        put(&format!("{name}.svg"), &chart.file())?;
    }
    put("report.html", &page(outcome, scenario, &charts))?;
    put("README.md", &readme(outcome, &charts))?;
    put("samples.csv", &samples(report))?;
    put("latency.csv", &latency(report))?;
    put(SETTINGS_FILE, &scenario.to_yaml())?;
    put(FILE, &outcome.info().to_json())?;
    std::fs::write(folder.join("latency.hlog"), histograms(report)?)?;
    std::fs::create_dir(folder.join("scenario"))?;
    for (number, file) in scenario.files.iter().enumerate() {
        put(&format!("scenario/{number:02}-{}", file.name), &file.text)?;
    }
    Ok(())
}

/// Returns the publish latencies and each application's end-to-end latencies, with their names.
fn latencies(report: &Report) -> impl Iterator<Item = (String, &Timeline)> {
    let of = |number| if report.applications.len() > 1 { format!("-{number}") } else { String::new() };
    let applications = report.applications.iter().enumerate();
    let applications =
        applications.map(move |(number, latency)| (format!("end-to-end{}", of(number)), latency));
    std::iter::once(("publish".to_owned(), &report.publish)).chain(applications)
}

fn charts(report: &Report) -> Vec<(&'static str, Chart)> {
    let info = RunInfo::of(report);
    let time = |most: f64| Axis { scale: Scale::Linear(most.max(0.1)), show: seconds };
    let line = |name: &str, hue, style, values| Line { name: name.to_owned(), hue, style, values };
    let column = |rows: &[[f64; 3]], at: usize| rows.iter().map(|row| row[at]).collect::<Vec<_>>();
    let all = |lines: &[Line]| lines.iter().flat_map(|line| line.values.clone()).collect::<Vec<_>>();

    let rates = vec![
        line("stored", 0, Style::Plain, column(&info.rates, 1)),
        line("delivered", 1, Style::Plain, column(&info.rates, 2)),
    ];
    let throughput = Chart {
        title: "Throughput (messages/s)",
        x: time(report.seconds),
        y: Axis { scale: Scale::linear(all(&rates).into_iter()), show: short },
        places: column(&info.rates, 0),
        lines: rates,
    };
    let samples = fewer(&report.samples, POINTS);
    let waiting: Vec<_> =
        samples.iter().map(|sample| sample.stored.saturating_sub(sample.received) as f64).collect();
    let backlog = Chart {
        title: "Backlog (messages)",
        x: time(report.seconds),
        y: Axis { scale: Scale::linear(waiting.iter().copied()), show: short },
        places: samples.iter().map(|sample| sample.at).collect(),
        lines: vec![line("stored but undelivered", 3, Style::Area, waiting)],
    };
    let curves = vec![
        line("publish", 0, Style::Plain, column(&info.percentiles, 1)),
        line("end-to-end", 1, Style::Plain, column(&info.percentiles, 2)),
    ];
    let nines = info.percentiles.last().map_or(1.0, |last| last[0]);
    let by_percentile = Chart {
        title: "Latency by percentile",
        x: Axis { scale: Scale::Nines(nines), show: percentile },
        y: Axis { scale: Scale::log(all(&curves).into_iter()), show: micros },
        places: column(&info.percentiles, 0),
        lines: curves,
    };
    vec![
        ("throughput", throughput),
        ("backlog", backlog),
        ("latency-by-percentile", by_percentile),
        ("latency-over-time", over_time(report)),
    ]
}

/// Formats a number of nines as a percentile, for example 3 as `99.9`.
pub(crate) fn percentile(nines: f64) -> String {
    let percent = 100.0 - 10_f64.powf(2.0 - nines);
    let text = format!("{percent:.4}");
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

fn over_time(report: &Report) -> Chart {
    let mut publish = report.publish.clone();
    let mut arrival = report.slowest().cloned().unwrap_or_default();
    Timeline::align(&mut publish, &mut arrival);
    let interval = publish.interval().as_secs_f64();
    let intervals = publish.intervals().len().max(arrival.intervals().len());
    let line = |name: &str, hue, style, of: &Timeline, value: fn(&Latencies) -> u64| {
        let known = of
            .intervals()
            .iter()
            .map(|latencies| if latencies.is_empty() { f64::NAN } else { value(latencies).max(1) as f64 });
        let values = known.chain(std::iter::repeat(f64::NAN)).take(intervals).collect();
        Line { name: name.to_owned(), hue, style, values }
    };
    let p99 = |latencies: &Latencies| latencies.value_at_quantile(0.99);
    let lines = vec![
        line("publish p99", 0, Style::Plain, &publish, p99),
        line("publish max", 0, Style::Thin, &publish, Latencies::max),
        line("end-to-end p99", 1, Style::Plain, &arrival, p99),
        line("end-to-end max", 1, Style::Thin, &arrival, Latencies::max),
    ];
    Chart {
        title: "Latency over time",
        x: Axis { scale: Scale::Linear((interval * intervals as f64).max(0.1)), show: seconds },
        y: Axis { scale: Scale::log(lines.iter().flat_map(|line| line.values.clone())), show: micros },
        places: (0..intervals).map(|number| (number as f64 + 0.5) * interval).collect(),
        lines,
    }
}

fn percentile_rows(report: &Report) -> Vec<Vec<String>> {
    let names = PERCENTILES.iter().map(|(_, name)| (*name).to_owned());
    let mut rows = vec![std::iter::once("latency".to_owned()).chain(names).collect::<Vec<_>>()];
    for (name, latency) in latencies(report) {
        rows.push(std::iter::once(name).chain(percentiles(&latency.total())).collect());
    }
    rows
}

fn headline_tiles(outcome: &Outcome) -> Markup {
    let report = &outcome.report;
    let publish = percentiles(&report.publish.total());
    let arrival = report.slowest().map_or_default(|latency| percentiles(&latency.total()));
    let caption = if report.settings.producers.unread > 0 { "producers throttled" } else { "whole run" };
    let kept_up = report
        .kept_up()
        .map_or(caption.to_owned(), |kept_up| format!("{:.1}% of the publish rate", kept_up.egress * 100.0));
    let load =
        report.load_share().map_or(String::new(), |load| format!(", {:.0}% in load generator", load * 100.0));
    let (cpu_title, cpu, load) = match outcome.remote.as_ref().map(|remote| remote.server_cpu) {
        None => ("CPU time", report.cpu, load),
        Some(Some(nanos)) => ("Server CPU time", nanos, String::new()),
        Some(None) => ("Load generator CPU time", report.cpu, String::new()),
    };

    page::tiles(&[
        ("Delivered", format!("{}/s", short(report.egress())), kept_up),
        ("Publish p99", publish[2].clone(), format!("median {}", publish[0])),
        ("End-to-end p99", arrival[2].clone(), format!("median {}", arrival[0])),
        (
            "Peak backlog",
            short(report.most_backlog as f64),
            format!("of {} messages", short(report.messages as f64)),
        ),
        (cpu_title, Unit::Nanos.show(cpu), format!("per message{load}")),
    ])
}

fn thread_bars(report: &Report) -> Markup {
    let bar = |(name, nanos): (String, f64)| {
        let hue = if is_load(&name) { 5 } else { 0 };
        let name = if is_load(&name) { format!("{name} (load generator)") } else { name };
        (name, nanos, Unit::Nanos.show(nanos), hue)
    };
    page::bars(&report.threads_by_time().into_iter().map(bar).collect::<Vec<_>>())
}

fn page(outcome: &Outcome, scenario: &Scenario, charts: &[(&str, Chart)]) -> String {
    let report = &outcome.report;
    let is_good = report.verdict.is_good() && !report.verdict.ending.stopped;
    let disturbed = report.disturbed();

    let mut facts = outcome.rows();
    facts.push(("machine".to_owned(), report.machine.clone()));
    facts.push(("scenario".to_owned(), scenario.settings.description.clone()));

    let body = html! {
        (page::verdict(is_good, &report.verdict_text()))
        @if !disturbed.is_empty() {
            p.note { "System noise may have affected the results: " (disturbed.join("; ")) "." }
        }
        (headline_tiles(outcome))
        section.charts {
            @for (_, chart) in charts { (chart.figure()) }
        }

        h2 { "Latency" }
        (page::table(&percentile_rows(report)))
        @if !report.threads.is_empty() {
            h2 { "CPU time per message, by thread" }
            (thread_bars(report))
        }

        h2 { "All measurements" }
        (page::facts(&facts))
        details { summary { "All settings" } pre { (scenario.to_yaml()) } }
        footer {
            "Folio " (env!("CARGO_PKG_VERSION"))
            ". The raw data is in this directory, as CSV, JSON and HdrHistogram files."
        }
    };
    page::document(&report.name, &outcome.headline(), &date(report.began_at), &body)
}

/// Escapes HTML and inline Markdown syntax in a line of text.
fn escape_markdown(text: &str) -> String {
    let mut escaped = String::new();
    for character in html! { (text) }.into_string().chars() {
        if "\\`*_[]".contains(character) {
            escaped.push('\\');
        }
        escaped.push(if character.is_control() { ' ' } else { character });
    }
    escaped
}

fn readme(outcome: &Outcome, charts: &[(&str, Chart)]) -> String {
    let report = &outcome.report;
    let mut text = format!(
        "# {}\n\n{}\n\n{}\n\n",
        escape_markdown(&report.name),
        outcome.headline(),
        report.verdict_text()
    );
    let mut put = |line: String| text.push_str(&line);
    put(format!("{}, {}\n\n| | |\n|---|---|\n", date(report.began_at), report.machine));
    for (name, value) in outcome.rows() {
        put(format!("| {name} | {value} |\n"));
    }
    for (at, row) in percentile_rows(report).iter().enumerate() {
        put(format!("{}| {} |\n", if at == 0 { "\n" } else { "" }, row.join(" | ")));
        if at == 0 {
            put(format!("|{}\n", "---|".repeat(row.len())));
        }
    }
    for (name, chart) in charts {
        put(format!("\n![{}]({name}.svg)\n", chart.title));
    }
    put("\nSee [report.html](report.html) for the full report.\n".to_owned());
    let url = outcome.remote.as_ref().map_or(String::new(), |remote| format!(" --url {}", remote.url));
    put(format!("To repeat this run, use `folio perf run resolved-config.yaml{url}`.\n"));
    text
}

fn samples(report: &Report) -> String {
    let mut text = "seconds,stored,delivered,backlog\n".to_owned();
    for sample in &report.samples {
        let backlog = sample.stored.saturating_sub(sample.received);
        let _written = writeln!(text, "{:.3},{},{},{backlog}", sample.at, sample.stored, sample.received);
    }
    text
}

fn latency(report: &Report) -> String {
    let mut text = "latency,from_seconds,messages,p50_us,p99_us,p999_us,max_us\n".to_owned();
    for (name, latency) in latencies(report) {
        for (number, interval) in latency.intervals().iter().enumerate() {
            let from = latency.interval().as_secs_f64() * number as f64;
            let at = |quantile| interval.value_at_quantile(quantile);
            let [p50, p99, p999] = [at(0.5), at(0.99), at(0.999)];
            let (messages, max) = (interval.len(), interval.max());
            let _written = writeln!(text, "{name},{from:.1},{messages},{p50},{p99},{p999},{max}");
        }
    }
    text
}

/// Returns an `HdrHistogram` interval log in microseconds, with one tag per latency series.
fn histograms(report: &Report) -> io::Result<Vec<u8>> {
    let (mut log, mut serializer) = (Vec::new(), V2DeflateSerializer::new());
    let mut writer = IntervalLogWriterBuilder::new()
        .add_comment("latencies in microseconds; interval maximums in milliseconds")
        .with_start_time(report.began_at)
        .with_base_time(report.began_at)
        .with_max_value_divisor(1_000.0)
        .begin_log_with(&mut log, &mut serializer)?;
    for (name, latency) in latencies(report) {
        for (number, interval) in latency.intervals().iter().enumerate() {
            let start = latency.interval() * u32::try_from(number).unwrap_or(u32::MAX);
            let duration: Duration = latency.interval();
            let written = writer.write_histogram(interval, start, duration, Tag::new(&name));
            written.map_err(|error| io::Error::other(error.to_string()))?;
        }
    }
    Ok(log)
}
