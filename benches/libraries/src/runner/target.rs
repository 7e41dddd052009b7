//! Checks measurements against targets and builds the result tables.

use super::ratio::geometric_mean;
use super::table::short;
use super::{Effort, Key, Metric, Report, Settings, Spread, Table};

/// Selects a series of measurements with one value per round.
#[derive(Clone, Debug)]
pub enum Row {
    /// One case in one block.
    Case(Key),
    /// The geometric mean over all cases with this name, across blocks.
    Mean(String),
    /// The maximum over all cases with this name, across blocks.
    Worst(String),
    /// The geometric mean over `blocks`, each of which contributes the one of `cases` with the lowest median.
    ///
    /// It counts as not measured if any of the blocks is not.
    MeanOfBest {
        /// The names of the blocks.
        blocks: Vec<String>,
        /// The names of the candidates in each block.
        cases: Vec<String>,
    },
}

impl Row {
    /// Selects one case in one block.
    pub fn case(block: impl Into<String>, case: impl Into<String>) -> Self {
        Self::Case(Key::new(block, case))
    }

    /// Selects the geometric mean over `blocks` of the best of `cases` in each block.
    pub fn mean_of_best(blocks: &[&str], cases: &[&str]) -> Self {
        let owned = |names: &[&str]| names.iter().map(|&name| name.to_owned()).collect();
        Self::MeanOfBest { blocks: owned(blocks), cases: owned(cases) }
    }

    /// Returns the case name.
    fn label(&self) -> String {
        match self {
            Self::Case(key) => key.case.clone(),
            Self::Mean(case) | Self::Worst(case) => case.clone(),
            Self::MeanOfBest { cases, .. } => cases.join(", "),
        }
    }

    fn values(&self, report: &Report, metric: Metric) -> Option<Vec<f64>> {
        let named = |name: &str| -> Vec<Vec<f64>> {
            report
                .keys()
                .filter(|key| key.case == name)
                .map(|key| report.values(key, metric).to_vec())
                .filter(|values| !values.is_empty())
                .collect()
        };

        match self {
            Self::Case(key) => Some(report.values(key, metric).to_vec()).filter(|values| !values.is_empty()),
            Self::Mean(name) => join_rounds(&named(name), geometric_mean),
            Self::Worst(name) => join_rounds(&named(name), |values| values.iter().copied().reduce(f64::max)),
            Self::MeanOfBest { blocks, cases } => {
                let mut series = Vec::new();
                for block in blocks {
                    let candidates: Vec<Self> = cases.iter().map(|case| Self::case(block, case)).collect();
                    let (values, _name) = best_of(&candidates, report, metric)?;
                    series.push(values);
                }
                join_rounds(&series, geometric_mean)
            }
        }
    }
}

/// Joins several series into one, round by round. Returns `None` if there are none.
fn join_rounds(series: &[Vec<f64>], join: impl Fn(&[f64]) -> Option<f64>) -> Option<Vec<f64>> {
    let rounds = series.iter().map(Vec::len).min()?;
    (0..rounds).map(|round| join(&Vec::from_iter(series.iter().map(|values| values[round])))).collect()
}

/// Returns the values and the name of the measured row with the lowest median.
fn best_of(rows: &[Row], report: &Report, metric: Metric) -> Option<(Vec<f64>, String)> {
    rows.iter()
        .filter_map(|row| {
            let values = row.values(report, metric)?;
            Some((Spread::of(&values)?.median, (values, row.label())))
        })
        .min_by(|(one, _), (other, _)| one.total_cmp(other))
        .map(|(_, best)| best)
}

/// The denominator of a target's per-round ratio.
#[derive(Clone, Debug)]
pub enum Against {
    /// No denominator: the target applies to the absolute value.
    Nothing,
    /// Another series of measurements.
    Row(Row),
    /// The series with the lowest median.
    BestOf(Vec<Row>),
}

impl From<Row> for Against {
    fn from(row: Row) -> Self {
        Self::Row(row)
    }
}

/// Whether a target's thresholds are upper or lower bounds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Better {
    /// The result must be at most the threshold.
    Lower,
    /// The result must be at least the threshold.
    Higher,
}

/// A ratio or absolute value to report, with optional thresholds.
#[derive(Clone, Debug)]
pub struct Target {
    /// The name used in reports.
    pub name: String,
    /// The measurements to check.
    pub row: Row,
    /// The measurements to divide `row` by.
    pub against: Against,
    /// The metric taken from both `row` and `against`.
    pub metric: Metric,
    /// Whether lower or higher values are better.
    pub better: Better,
    /// The required threshold. Missing it fails the run.
    pub gate: Option<f64>,
    /// The desired threshold. Missing it is only reported.
    pub goal: Option<f64>,
}

impl Target {
    /// Creates a target whose `gate` and `goal` are upper bounds.
    pub fn lower(
        name: impl Into<String>,
        row: Row,
        against: Against,
        metric: Metric,
        gate: f64,
        goal: f64,
    ) -> Self {
        let better = Better::Lower;
        Self { name: name.into(), row, against, metric, better, gate: Some(gate), goal: Some(goal) }
    }

    /// Creates a target whose `gate` and `goal` are lower bounds.
    pub fn higher(
        name: impl Into<String>,
        row: Row,
        against: Against,
        metric: Metric,
        gate: f64,
        goal: f64,
    ) -> Self {
        Self { better: Better::Higher, ..Self::lower(name, row, against, metric, gate, goal) }
    }

    /// Creates a target that reports the ratio of `row` to `against`, without thresholds.
    pub fn shown(name: impl Into<String>, row: Row, against: impl Into<Against>, metric: Metric) -> Self {
        let better = Better::Lower;
        Self { name: name.into(), row, against: against.into(), metric, better, gate: None, goal: None }
    }
}

/// The outcome of checking a gate or a goal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The median meets the threshold.
    Met,
    /// The median misses the threshold.
    Missed,
    /// One of the cases did not run.
    NotMeasured,
    /// The time target was not checked, because this is a smoke run or has too few rounds.
    NotJudged,
    /// The value has no threshold and is only reported.
    Shown,
}

impl Verdict {
    fn label(self) -> &'static str {
        match self {
            Self::Met => "met",
            Self::Missed => "MISSED",
            Self::NotMeasured => "not measured",
            Self::NotJudged => "not checked",
            Self::Shown => "no target",
        }
    }
}

/// The result for one gate, one goal, or one target without thresholds.
#[derive(Clone, Debug)]
pub struct Judged {
    /// The target's name.
    pub name: String,
    /// Whether the threshold is a gate.
    pub is_gate: bool,
    /// The threshold, or `None` if the measurement is only reported.
    pub value: Option<f64>,
    /// The measured median and range, or `None` if not measured or if it is a timing of a smoke run.
    pub spread: Option<Spread>,
    /// The outcome of the check.
    pub verdict: Verdict,
}

/// Checks `targets` and returns one result per gate, per goal and per target without thresholds.
pub fn judge(report: &Report, targets: &[Target], settings: &Settings) -> Vec<Judged> {
    let mut judged = Vec::new();
    for target in targets {
        let (name, spread) = match ratios(report, target) {
            Some((values, Some(best))) => (format!("{} ({best})", target.name), Spread::of(&values)),
            Some((values, None)) => (target.name.clone(), Spread::of(&values)),
            None => (target.name.clone(), None),
        };
        // Omit the timings of a smoke run, which is too short to be meaningful.
        let worth = |judged: bool| judged || target.metric.is_counted() || settings.effort == Effort::Full;
        for (is_gate, value) in [(true, target.gate), (false, target.goal)] {
            let Some(value) = value else { continue };
            let verdict = verdict(target, value, spread, settings);
            let spread = spread.filter(|_| worth(verdict != Verdict::NotJudged));
            judged.push(Judged { name: name.clone(), is_gate, value: Some(value), spread, verdict });
        }
        if target.gate.is_none() && target.goal.is_none() {
            let verdict = if spread.is_some() { Verdict::Shown } else { Verdict::NotMeasured };
            let spread = spread.filter(|_| worth(false));
            judged.push(Judged { name, is_gate: false, value: None, spread, verdict });
        }
    }
    judged
}

/// Returns the target's per-round values and, for [`Against::BestOf`], the name of the selected case.
///
/// Returns `None` if a required case was not measured.
fn ratios(report: &Report, target: &Target) -> Option<(Vec<f64>, Option<String>)> {
    let values = target.row.values(report, target.metric)?;
    let against = match &target.against {
        Against::Nothing => return Some((values, None)),
        Against::Row(row) => (row.values(report, target.metric)?, None),
        Against::BestOf(rows) => {
            let (values, name) = best_of(rows, report, target.metric)?;
            (values, Some(name))
        }
    };
    let (against, best) = against;
    Some((values.iter().zip(&against).map(|(value, against)| value / against).collect(), best))
}

fn verdict(target: &Target, value: f64, spread: Option<Spread>, settings: &Settings) -> Verdict {
    let Some(spread) = spread else { return Verdict::NotMeasured };
    if !settings.judges_times() && !target.metric.is_counted() {
        return Verdict::NotJudged;
    }
    let met = match target.better {
        Better::Lower => spread.median <= value,
        Better::Higher => spread.median >= value,
    };
    if met { Verdict::Met } else { Verdict::Missed }
}

/// Returns `true` if any gate was missed.
///
/// Set `complete` if the run was unfiltered. An unmeasured gate then also counts as missed.
pub fn any_gate_missed(judged: &[Judged], complete: bool) -> bool {
    judged.iter().any(|row| {
        let unmeasured = complete && row.verdict == Verdict::NotMeasured;
        row.is_gate && (row.verdict == Verdict::Missed || unmeasured)
    })
}

/// Returns the table of target results.
pub fn verdicts(judged: &[Judged]) -> Table {
    let mut table = Table::new(&["target", "kind", "value", "median", "min", "max", "verdict"]);
    for row in judged {
        let shown =
            |pick: fn(Spread) -> f64| row.spread.map_or_else(|| "-".into(), |spread| short(pick(spread)));
        table.row(vec![
            row.name.clone(),
            match row.value {
                None => "",
                Some(_) if row.is_gate => "gate",
                Some(_) => "goal",
            }
            .into(),
            row.value.map_or_else(|| "-".into(), short),
            shown(|spread| spread.median),
            shown(|spread| spread.min),
            shown(|spread| spread.max),
            row.verdict.label().into(),
        ]);
    }
    table
}

/// Returns the table of allocations per operation, which smoke runs print instead of timings.
pub fn allocations(report: &Report) -> Table {
    let mut table = Table::new(&["case", "allocations", "bytes"]);
    for key in report.keys() {
        let shown =
            |metric| report.spread(key, metric).map_or_else(|| "-".into(), |spread| short(spread.median));
        table.row(vec![
            format!("{}/{}", key.block, key.case),
            shown(Metric::Allocations),
            shown(Metric::AllocatedBytes),
        ]);
    }
    table
}

/// The metrics in the table of absolute measurements.
const FIGURES: [Metric; 8] = [
    Metric::Cpu,
    Metric::Wall,
    Metric::Rate,
    Metric::P50,
    Metric::P99,
    Metric::P999,
    Metric::Max,
    Metric::Batches,
];

/// Returns the table of absolute measurements.
pub fn figures(report: &Report) -> Table {
    let mut table = Table::new(&["case", "metric", "median", "min", "max", "allocations"]);
    for key in report.keys() {
        let allocations = report.spread(key, Metric::Allocations);
        for metric in FIGURES {
            let Some(spread) = report.spread(key, metric) else { continue };
            table.row(vec![
                format!("{}/{}", key.block, key.case),
                metric.label().into(),
                short(spread.median),
                short(spread.min),
                short(spread.max),
                allocations.map_or_else(String::new, |spread| short(spread.median)),
            ]);
        }
    }
    table
}

#[cfg(test)]
mod tests;
