//! `folio perf compare`, which starts each run as a separate process of this or another build.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::Ordering;

use clap::Args;
use folio_perf::Scenario;
use folio_perf::compare::Comparison;
use folio_perf::report::{RunInfo, claim};
use tempfile::TempDir;

use crate::output::{Failure, print, tell};
use crate::perf::{Change, MAIN, stop};

#[derive(Debug, Args)]
pub(crate) struct Compare {
    /// The configurations to compare; the first is the baseline.
    ///
    /// Each side is a scenario (catch-up), comma-separated settings (topics=3,broker.handover=single), both
    /// (catch-up,topics=3), or the path of another folio binary. A side without a scenario uses the first
    /// scenario given, or key-shared-500x20.
    #[arg(num_args = 2.., required = true, value_name = "SIDE")]
    sides: Vec<String>,
    /// Number of runs per side, from 1 to 100.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=100))]
    runs: u32,
    #[command(flatten)]
    change: Change,
    /// Write the comparison report, and a report for each run, to this new or empty directory.
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// Do not print progress.
    #[arg(long, short)]
    quiet: bool,
}

/// The binary, scenario and setting overrides of one side of a comparison.
#[derive(Debug, PartialEq, Eq)]
struct Side {
    program: PathBuf,
    scenario: String,
    set: Vec<String>,
}

impl Side {
    /// Parses a `SIDE` argument, with `scenario` as the default scenario and `this` as the default binary.
    fn new(named: &str, scenario: &str, this: &Path) -> Self {
        let mut side = Self { program: this.to_owned(), scenario: scenario.to_owned(), set: Vec::new() };
        if is_program(named) {
            // A bare file name would be looked up in `PATH`.
            side.program = Path::new(named).canonicalize().unwrap_or_else(|_| named.into());
            return side;
        }
        let mut all = settings(named);
        if !all[0].contains('=') {
            side.scenario = all.remove(0);
        }
        side.set = all;
        side
    }
}

/// Returns `true` if `named` is an existing file without a YAML or JSON extension.
fn is_program(named: &str) -> bool {
    let path = Path::new(named);
    let extension = path.extension().unwrap_or_default();
    path.is_file() && !["yaml", "yml", "json"].iter().any(|known| extension.eq_ignore_ascii_case(known))
}

/// Splits `named` at commas. A piece without `=` continues the previous value, as in `c=[1,2]`.
fn settings(named: &str) -> Vec<String> {
    let mut all: Vec<String> = Vec::new();
    for part in named.split(',') {
        match all.last_mut() {
            Some(last) if !part.contains('=') && last.contains('=') => {
                last.push(',');
                last.push_str(part);
            }
            _ => all.push(part.to_owned()),
        }
    }
    all
}

impl Compare {
    pub(crate) fn run(self, good: &mut bool) -> Result<(), Failure> {
        let this = std::env::current_exe().map_err(Failure::begin)?;
        let mut names = self.sides.iter().filter(|named| !is_program(named));
        let scenario = names.find_map(|named| named.split(',').next().filter(|first| !first.contains('=')));
        let scenario = scenario.unwrap_or(MAIN);
        let sides: Vec<_> = self.sides.iter().map(|named| Side::new(named, scenario, &this)).collect();
        // Validate the scenarios before the first run. Other builds may have different settings, so they
        // validate their own.
        for side in sides.iter().filter(|side| side.program == this) {
            let mut change = self.change.clone();
            change.set.extend(side.set.iter().cloned());
            Scenario::find(&side.scenario, &change.changes())?;
        }
        let path = self.out.clone().unwrap_or_else(std::env::temp_dir);
        let refused =
            |error| Failure::begin(format_args!("cannot write reports to {}: {error}", path.display()));
        let stop = stop()?;
        let temporary;
        let folder = if self.out.is_some() {
            claim(&path).map_err(refused)?;
            path.as_path()
        } else {
            std::fs::create_dir_all(&path).map_err(refused)?;
            temporary = TempDir::with_prefix_in("folio-compare-", &path).map_err(refused)?;
            temporary.path()
        };
        let mut comparison = Comparison::new(self.sides.iter().cloned());
        'all: for round in 0..self.runs {
            for at in comparison.order(round as usize) {
                let out = folder.join(format!("{}-{}", at + 1, round + 1));
                let info = self.run_one(&sides[at], &out)?;
                if !self.quiet {
                    let delivered = info.metrics.first().map_or(0.0, |metric| metric.value);
                    let (round, runs, name) = (round + 1, self.runs, &self.sides[at]);
                    tell(format_args!(
                        "  run {round} of {runs}: {name}: {delivered:.0} messages/s delivered"
                    ));
                }
                comparison.add(at, info);
                if stop.load(Ordering::Relaxed) {
                    tell(format_args!("Interrupted in round {} of {}.", round + 1, self.runs));
                    break 'all;
                }
            }
        }
        *good = comparison.is_good() && !stop.load(Ordering::Relaxed);
        if self.out.is_some() {
            comparison.write(folder).map_err(Failure::begin)?;
        }
        print(&comparison)
    }

    fn run_one(&self, side: &Side, out: &Path) -> Result<RunInfo, Failure> {
        let mut command = Command::new(&side.program);
        command.args(["perf", "run", &side.scenario, "--quiet", "--out"]).arg(out);
        command.args(self.change.small.then_some("--small"));
        for (option, values) in
            [("--extends", &self.change.extends), ("--set", &self.change.set), ("--set", &side.set)]
        {
            for value in values {
                command.args([option, value]);
            }
        }
        let refused = |error| Failure::begin(format_args!("cannot run {}: {error}", side.program.display()));
        let ended = command.stdin(Stdio::null()).output().map_err(refused)?;
        RunInfo::read(out).map_err(|error| {
            let said = String::from_utf8_lossy(&ended.stderr);
            let said = said.trim().trim_start_matches("folio: ");
            let cause = if said.is_empty() { error.to_string() } else { said.to_owned() };

            // Another build may not know a setting that this one does. Like any invalid input, that makes it exit
            // with code 2.
            let is_other_build = std::env::current_exe().is_ok_and(|this| this != side.program);
            let has_shared_settings = !self.change.set.is_empty() || !self.change.extends.is_empty();
            let hint = if is_other_build && has_shared_settings && ended.status.code() == Some(2) {
                "\nIf that build lacks a setting, apply it to this build only: write this side as SCENARIO,PATH=VALUE."
            } else {
                ""
            };
            Failure::begin(format_args!("{}: {cause}{hint}", side.program.display()))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scenario_files_are_not_programs() {
        let folder = TempDir::new().unwrap();
        for (name, expected) in [("a.yml", false), ("b.YAML", false), ("c.json", false), ("folio-0.1", true)]
        {
            let path = folder.path().join(name);
            std::fs::write(&path, "").unwrap();
            assert_eq!(is_program(path.to_str().unwrap()), expected, "{name}");
        }
    }

    #[test]
    fn sides_are_scenarios_settings_or_programs() {
        let this = Path::new("/bin/folio");
        let side = |program: &str, scenario: &str, set: &[&str]| Side {
            program: program.into(),
            scenario: scenario.to_owned(),
            set: set.iter().map(|setting| (*setting).to_owned()).collect(),
        };
        assert_eq!(Side::new("catch-up", "other", this), side("/bin/folio", "catch-up", &[]));
        let settings = Side::new("a.b=affine,c=[1,2],d=", "other", this);
        assert_eq!(settings, side("/bin/folio", "other", &["a.b=affine", "c=[1,2]", "d="]));
        let both = Side::new("catch-up,topics=3,seed=4", "other", this);
        assert_eq!(both, side("/bin/folio", "catch-up", &["topics=3", "seed=4"]));
        let program = std::env::current_exe().unwrap();
        let program = program.canonicalize().unwrap();
        let program = program.to_str().unwrap();
        assert_eq!(Side::new(program, "other", this), side(program, "other", &[]));
    }
}
