//! Compares configurations or builds across interleaved runs.

use std::fmt;
use std::io;
use std::path::Path;

use folio_broker::PayloadFormat;
use maud::{Markup, html};

use crate::report::{Axis, Chart, Line, Metric, RunInfo, Scale, Style, Unit, hue, page, percentile};
use crate::text::{micros, seconds, short};

/// The median and range of a metric over the runs of one side.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Spread {
    /// The median. For an even number of runs, the mean of the two middle values.
    pub median: f64,
    /// The minimum.
    pub least: f64,
    /// The maximum.
    pub most: f64,
}

impl Spread {
    /// Returns the median and range of `values`, or `None` if it is empty.
    pub fn of(mut values: Vec<f64>) -> Option<Self> {
        values.sort_by(f64::total_cmp);
        let (least, most) = (*values.first()?, *values.last()?);
        let middle = values.len() / 2;
        let median = if values.len().is_multiple_of(2) {
            f64::midpoint(values[middle - 1], values[middle])
        } else {
            values[middle]
        };
        Some(Self { median, least, most })
    }

    fn width(&self) -> f64 {
        self.most - self.least
    }

    /// Returns `true` if the two ranges overlap.
    pub fn overlaps(&self, other: &Self) -> bool {
        self.least <= other.most && other.least <= self.most
    }

    /// Returns how this spread differs from the baseline `first`.
    pub fn against(&self, first: &Self) -> Difference {
        if self.overlaps(first) {
            Difference::Overlap
        } else if (self.median - first.median).abs() < self.width().max(first.width()) {
            Difference::WithinSpread
        } else {
            Difference::Times(self.median / first.median)
        }
    }
}

/// The result of comparing a metric with the baseline.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Difference {
    /// The ranges overlap.
    Overlap,
    /// The ranges are disjoint, but the medians differ by less than the width of the wider range.
    WithinSpread,
    /// The sides differ. Contains the ratio of the median to the baseline's median.
    Times(f64),
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Overlap => f.write_str("no clear difference (ranges overlap)"),
            Self::WithinSpread => f.write_str("no clear difference (within run-to-run variation)"),
            Self::Times(times) if *times >= 2.0 => write!(f, "{times:.1}x baseline"),
            Self::Times(times) if *times >= 1.0 => write!(f, "{:.0}% higher", (times - 1.0) * 100.0),
            Self::Times(times) => write!(f, "{:.0}% lower ({times:.2}x baseline)", (1.0 - times) * 100.0),
        }
    }
}

/// One configuration or build, with its runs.
#[derive(Clone, Debug, Default)]
pub struct Side {
    /// The label shown in reports.
    pub name: String,
    /// The runs that completed and passed verification.
    pub runs: Vec<RunInfo>,
    /// The verdicts of the runs that were excluded.
    pub rejected: Vec<String>,
}

impl Side {
    /// Returns the spread and unit of a metric, or `None` if no run has it.
    fn spread(&self, name: &str) -> Option<(Spread, Unit)> {
        let of = |run: &RunInfo| run.metrics.iter().find(|metric| metric.name == name).copied();
        let found: Vec<Metric> = self.runs.iter().filter_map(of).collect();
        let unit = found.first()?.unit;
        Some((Spread::of(found.iter().map(|metric| metric.value).collect())?, unit))
    }

    /// Returns the run with the median delivery rate, or `None` if there are no runs.
    fn typical(&self) -> Option<&RunInfo> {
        let delivered = |run: &RunInfo| run.metrics.first().map_or(0.0, |metric| metric.value);
        let mut runs: Vec<_> = self.runs.iter().collect();
        runs.sort_by(|one, other| delivered(one).total_cmp(&delivered(other)));
        runs.get(runs.len() / 2).copied()
    }
}

/// The results of interleaved runs of several configurations or builds.
#[derive(Clone, Debug)]
pub struct Comparison {
    /// The sides being compared. The first is the baseline.
    pub sides: Vec<Side>,
}

impl Comparison {
    /// Creates a comparison with one side per name and no runs.
    pub fn new(names: impl IntoIterator<Item = String>) -> Self {
        Self { sides: names.into_iter().map(|name| Side { name, ..Side::default() }).collect() }
    }

    /// Returns the indexes of the sides in the order in which to run them in the zero-based `round`.
    ///
    /// Odd rounds are reversed, so that drift in the machine's speed affects all sides.
    pub fn order(&self, round: usize) -> Vec<usize> {
        let forwards = 0..self.sides.len();
        if round.is_multiple_of(2) { forwards.collect() } else { forwards.rev().collect() }
    }

    /// Adds a run to a side. A failed or incomplete run is excluded from the statistics.
    pub fn add(&mut self, side: usize, run: RunInfo) {
        let side = &mut self.sides[side];
        if run.is_good && run.is_complete {
            side.runs.push(run);
        } else {
            side.rejected.push(run.verdict);
        }
    }

    /// Returns `true` if no run was excluded.
    pub fn is_good(&self) -> bool {
        self.sides.iter().all(|side| side.rejected.is_empty())
    }

    /// Returns a warning with the number of runs affected by system noise, if any were.
    fn disturbed(&self) -> Option<String> {
        let runs = self.sides.iter().flat_map(|side| &side.runs);
        let disturbed = runs.clone().filter(|run| !run.disturbed.is_empty()).count();
        (disturbed > 0).then(|| format!("System noise was detected in {disturbed} of {} runs.", runs.count()))
    }

    /// Returns a warning with the payload format of each side, if they differ.
    fn format_warning(&self) -> Option<String> {
        let sides_with = |format| {
            let sides = self.sides.iter().filter(|side| side.runs.iter().any(|run| run.has_format(format)));
            let names: Vec<_> = sides.map(|side| side.name.as_str()).collect();
            (!names.is_empty()).then(|| names.join(", "))
        };
        let (entries, raw) = (sides_with(PayloadFormat::Entries)?, sides_with(PayloadFormat::Raw)?);
        Some(format!("The sides ran different payload formats: entries ({entries}) and raw ({raw})."))
    }

    /// Returns a line for each side that describes its workload, including any throttling.
    fn workloads(&self) -> impl Iterator<Item = String> {
        self.sides.iter().filter_map(|side| Some(format!("{}: {}", side.name, side.runs.first()?.headline)))
    }

    /// Returns the metric names in display order.
    fn names(&self) -> Vec<&'static str> {
        let run = self.sides.iter().find_map(|side| side.runs.first());
        run.map_or(Vec::new(), |run| run.metrics.iter().map(|metric| metric.name).collect())
    }

    /// Returns a side's spread for a metric, its unit, and a description of how it differs from the baseline.
    fn row(&self, side: usize, name: &str) -> Option<(Spread, Unit, String)> {
        let (spread, unit) = self.sides[side].spread(name)?;
        let first = &self.sides[0];
        let says = match first.spread(name) {
            _ if side == 0 => String::new(),
            Some(_) if first.runs.len().min(self.sides[side].runs.len()) < 2 => {
                "too few runs to compare".to_owned()
            }
            Some((first, _)) => spread.against(&first).to_string(),
            None => "no baseline result".to_owned(),
        };
        Some((spread, unit, says))
    }

    /// Writes `report.html` and `README.md` to the existing directory `folder`.
    ///
    /// # Errors
    /// Returns an error if a file cannot be written.
    pub fn write(&self, folder: &Path) -> io::Result<()> {
        std::fs::write(folder.join("report.html"), self.page())?;
        std::fs::write(folder.join("README.md"), format!("# Comparison\n\n```\n{self}\n```\n"))
    }

    fn page(&self) -> String {
        let runs = self.sides.iter().flat_map(|side| &side.runs);
        let first = runs.clone().next().cloned().unwrap_or_default();
        let names: Vec<_> = self.sides.iter().map(|side| side.name.as_str()).collect();
        let is_one = runs.clone().all(|run| run.name == first.name);
        let title =
            if is_one { format!("Comparison: {}", first.name) } else { "Scenario comparison".to_owned() };
        let lead = names.join(", ");

        let mut says: Vec<_> = (1..self.sides.len())
            .filter_map(|side| {
                Some(format!("Delivery rate of {}: {}.", names[side], self.row(side, "delivered")?.2))
            })
            .collect();
        says.extend(
            self.sides.iter().flat_map(|side| &side.rejected).map(|why| format!("Run excluded. {why}")),
        );
        says.extend(self.format_warning());

        let body = html! {
            (page::verdict(self.is_good(), &says.join("\n")))
            @for note in self.workloads().chain(self.disturbed()) {
                p.note { (note) }
            }
            @for name in self.names() {
                h2 { (label(name)) }
                (self.lanes(name))
            }

            h2 { "Median run of each side" }
            section.charts {
                @for chart in self.charts() { (chart.figure()) }
            }
        };
        page::document(&title, &lead, &format!("{}, {}", first.began, first.machine), &body)
    }

    /// Returns a table of the metric `name`, with a lane for each side that marks its runs and their median.
    fn lanes(&self, name: &str) -> Markup {
        let values = |side: &Side| {
            let metrics = side.runs.iter().flat_map(|run| &run.metrics);
            metrics.filter(|metric| metric.name == name).map(|metric| metric.value).collect::<Vec<_>>()
        };

        // All sides share the axis, which begins at 0.
        let max = self.sides.iter().flat_map(values).fold(f64::MIN_POSITIVE, f64::max) * 1.04;
        let place = |value: f64| format!("left:{:.1}%", value / max * 100.0);

        html! {
            div.scroll {
                table.lanes {
                    @for (number, side) in self.sides.iter().enumerate() {
                        @if let Some((spread, unit, says)) = self.row(number, name) {
                            tr {
                                td { (side.name) }
                                td { b { (unit.show(spread.median)) } }
                                td.lane style={ "color:" (hue(number)) } {
                                    span {
                                        @for value in values(side) { i style=(place(value)) {} }
                                        u style=(place(spread.median)) {}
                                    }
                                }
                                td.no { (says) }
                            }
                        }
                    }
                }
            }
        }
    }

    /// Returns charts that overlay the median run of each side.
    fn charts(&self) -> Vec<Chart> {
        let overlay = |points: fn(&RunInfo) -> &[[f64; 3]], column: usize| {
            let typical = self.sides.iter().map(|side| side.typical().map_or(&[][..], points));
            let typical: Vec<_> = typical.collect();
            let end = typical.iter().filter_map(|points| Some(points.last()?[0])).fold(0.1, f64::max);
            let places: Vec<_> = (0..=100).map(|place| end * f64::from(place) / 100.0).collect();
            let line = |(number, points): (usize, &&[[f64; 3]])| Line {
                name: self.sides[number].name.clone(),
                hue: number,
                style: Style::Plain,
                values: places.iter().map(|place| value_at(points, column, *place)).collect(),
            };
            let lines: Vec<_> = typical.iter().enumerate().map(line).collect();
            (end, places, lines)
        };
        let all = |lines: &[Line]| {
            lines.iter().flat_map(|line| line.values.clone()).collect::<Vec<_>>().into_iter()
        };
        let chart = |title, (end, places, lines): (f64, Vec<f64>, Vec<Line>), nines: bool| {
            let x = if nines {
                Axis { scale: Scale::Nines(end), show: percentile }
            } else {
                Axis { scale: Scale::Linear(end), show: seconds }
            };
            let y = if nines {
                Axis { scale: Scale::log(all(&lines)), show: micros }
            } else {
                Axis { scale: Scale::linear(all(&lines)), show: short }
            };
            Chart { title, x, y, places, lines }
        };
        vec![
            chart("Delivered messages per second", overlay(|run| &run.rates, 2), false),
            chart("Publish latency by percentile", overlay(|run| &run.percentiles, 1), true),
            chart("End-to-end latency by percentile", overlay(|run| &run.percentiles, 2), true),
        ]
    }
}

/// Returns the display label for a metric's key in `run-info.json`.
fn label(name: &str) -> &str {
    match name {
        "processor time a message" => "CPU time per message",
        "end to end p50" => "end-to-end p50",
        "end to end p99" => "end-to-end p99",
        "most backlog" => "peak backlog",
        other => other,
    }
}

/// Interpolates `column` linearly at the x value `place`. Returns NaN outside the range of `points`.
fn value_at(points: &[[f64; 3]], column: usize, place: f64) -> f64 {
    let after = points.partition_point(|point| point[0] < place);
    match (after.checked_sub(1).map(|before| points[before]), points.get(after)) {
        (_, Some(after)) if after[0] - place < 1e-9 => after[column],
        (Some(before), Some(after)) => {
            let part = (place - before[0]) / (after[0] - before[0]);
            before[column] + part * (after[column] - before[column])
        }
        _ => f64::NAN,
    }
}

impl fmt::Display for Comparison {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let width = self.sides.iter().map(|side| side.name.chars().count()).max().unwrap_or(0);
        for name in self.names() {
            writeln!(f, "{}", label(name))?;
            for (number, side) in self.sides.iter().enumerate() {
                let Some((spread, unit, says)) = self.row(number, name) else { continue };
                let range = format!("{} to {}", unit.show(spread.least), unit.show(spread.most));
                let line =
                    format!("  {:<width$}  {:>9}  {range:<24}  {says}", side.name, unit.show(spread.median));
                writeln!(f, "{}", line.trim_end())?;
            }
        }
        for workload in self.workloads() {
            writeln!(f, "{workload}")?;
        }
        if let Some(warning) = self.format_warning() {
            writeln!(f, "{warning}")?;
        }
        for side in &self.sides {
            for why in &side.rejected {
                writeln!(f, "{}: run excluded. {why}", side.name)?;
            }
        }
        if let Some(disturbed) = self.disturbed() {
            writeln!(f, "{disturbed}")?;
        }
        let runs = self.sides.iter().map(|side| side.runs.len());
        let (least, most) = (runs.clone().min().unwrap_or(0), runs.max().unwrap_or(0));
        let runs = if least == most { format!("{most}") } else { format!("{least} to {most}") };
        write!(f, "Medians and ranges of {runs} interleaved runs per side.")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(delivered: f64) -> RunInfo {
        let metrics = vec![Metric { name: "delivered", value: delivered, unit: Unit::Rate }];
        let rates = vec![[1.0, delivered, delivered], [2.0, 0.0, 2.0 * delivered]];
        RunInfo { metrics, rates, is_good: true, is_complete: true, ..RunInfo::default() }
    }

    fn compare(sides: &[&[f64]]) -> Comparison {
        let mut comparison = Comparison::new((0..sides.len()).map(|side| format!("side {side}")));
        for (side, runs) in sides.iter().enumerate() {
            for delivered in *runs {
                comparison.add(side, run(*delivered));
            }
        }
        comparison
    }

    #[test]
    fn median_of_an_even_count_is_the_mean_of_the_middle_two() {
        assert_eq!(Spread::of(vec![4.0, 1.0]), Some(Spread { median: 2.5, least: 1.0, most: 4.0 }));
        assert_eq!(Spread::of(vec![4.0, 9.0, 1.0]), Some(Spread { median: 4.0, least: 1.0, most: 9.0 }));
        assert_eq!(Spread::of(Vec::new()), None);
    }

    #[test]
    fn difference_is_reported_only_beyond_run_to_run_variation() {
        for (one, other, says) in [
            (&[100.0, 130.0, 110.0][..], &[125.0, 150.0, 140.0][..], "no clear difference (ranges overlap)"),
            (
                &[100.0, 190.0, 180.0],
                &[191.0, 195.0, 200.0],
                "no clear difference (within run-to-run variation)",
            ),
            (&[100.0, 101.0, 102.0], &[60.0, 61.0, 62.0], "40% lower (0.60x baseline)"),
            (&[100.0, 101.0, 102.0], &[120.0, 121.0, 122.0], "20% higher"),
            (&[100.0, 101.0, 102.0], &[808.0, 808.0, 809.0], "8.0x baseline"),
            (&[100.0], &[900.0], "too few runs to compare"),
        ] {
            let comparison = compare(&[one, other]);
            assert!(comparison.to_string().contains(says), "{comparison}\n{says}");
            assert!(comparison.page().contains(says));
        }
    }

    #[test]
    fn sides_alternate_and_failed_runs_are_excluded() {
        let mut comparison = compare(&[&[1.0, 2.0], &[1.0, 2.0], &[3.0]]);
        assert_eq!(
            [0, 1, 2].map(|round| comparison.order(round)),
            [vec![0, 1, 2], vec![2, 1, 0], vec![0, 1, 2]]
        );
        assert!(comparison.is_good());
        comparison.add(1, RunInfo { is_good: false, verdict: "FAILED: 1 lost".to_owned(), ..run(1e9) });
        comparison.add(2, RunInfo { is_complete: false, ..run(1e9) });
        assert!(!comparison.is_good());
        let text = comparison.to_string();
        assert!(text.contains("side 1: run excluded. FAILED: 1 lost") && !text.contains("1 G"), "{text}");
        assert!(text.ends_with("Medians and ranges of 1 to 2 interleaved runs per side."), "{text}");
    }

    #[test]
    fn series_is_interpolated_only_within_its_range() {
        let points = [[1.0, 0.0, 10.0], [3.0, 0.0, 30.0]];
        let values = [0.5, 1.0, 2.0, 3.0, 3.5].map(|place| value_at(&points, 2, place));
        assert!(values[0].is_nan() && values[4].is_nan());
        assert_eq!(values[1..4], [10.0, 20.0, 30.0]);
    }
}
