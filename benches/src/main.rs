//! The `folio-benches` command. See the library documentation for usage.
#![forbid(unsafe_code)]
#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "benchmarks are not model-checked, so they use std threads, atomics and clocks"
)]

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Parser, Subcommand, ValueEnum};
use folio_benches::runner::{self, Effort, Group, Judged, Settings, Verdict, Watchdog};
use folio_benches::selftest::{self, Planted};
use folio_benches::{cold_read, groups, many_ledgers, open_large};
use folio_sync::alloc::Counting;

#[global_allocator]
static ALLOCATOR: Counting = Counting::system();

/// Benchmarks the Folio crates and checks the results against targets.
#[derive(Debug, Parser)]
#[command(name = "folio-benches")]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run interleaved benchmarks and check them against their targets.
    Ratios(Ratios),
    /// Measure the time and memory needed to open a large log after its writer is killed.
    OpenLarge {
        /// Existing directory in which to create the temporary logs.
        #[arg(long)]
        dir: PathBuf,
        /// Log size in GiB. Can be repeated.
        #[arg(long, default_values_t = [1, 10])]
        gib: Vec<u64>,
    },
    /// Compare publish latency with and without a consumer that drains a backlog from a slow disk.
    ColdRead {
        /// Existing directory in which to create the temporary store.
        #[arg(long)]
        dir: PathBuf,
    },
    /// Measure the memory, the time to open and the time to read as a log grows to millions of ledgers.
    Ledgers {
        /// Existing directory in which to create the temporary log.
        #[arg(long)]
        dir: PathBuf,
        /// Final number of ledgers, in millions.
        #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u16).range(1..))]
        millions: u16,
    },
    /// Write a log until killed (child process of `open-large`).
    #[command(hide = true)]
    WriteLog { gib: u64, dir: PathBuf },
    /// Open a log and verify entry 0 and entry LAST (child process of `open-large`).
    #[command(hide = true)]
    OpenLog { last: i64, dir: PathBuf },
    /// Run a synthetic group with a known outcome, to test the runner.
    #[command(hide = true)]
    Selftest {
        planted: PlantedName,
        /// Number of timed rounds. Defaults to 15.
        #[arg(long)]
        rounds: Option<usize>,
    },
}

#[derive(Debug, Args)]
struct Ratios {
    /// Run every case briefly and check only the allocation targets.
    #[arg(long)]
    smoke: bool,
    /// Number of timed rounds. Defaults to 15, or 1 with --smoke. Time targets need at least 15.
    #[arg(long)]
    rounds: Option<usize>,
    /// Run only the cases whose `block/case` name contains this text. Can be repeated.
    #[arg(long)]
    only: Vec<String>,
    /// Count only the trials in which the cores are this far apart, on a host that moves a virtual machine between
    /// cores. The wait for such cores counts towards the limit of a trial.
    #[arg(long)]
    cores: Option<Cores>,
    /// Report a hang and exit with code 3 if a trial takes longer than this.
    #[arg(long, default_value_t = 60)]
    trial_limit_seconds: u64,
    /// Groups to run. Defaults to all, except `pulsar` without its harness and `wal` without the feature
    /// `wal-peers`.
    groups: Vec<String>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Cores {
    /// A cache line takes less than 100 ns from one core to the other.
    Near,
    /// It takes at least 100 ns.
    Far,
}

impl Cores {
    /// Measures the distance between the cores, and returns `true` if it is of this kind.
    fn are_in_use(self) -> bool {
        const FAR: Duration = Duration::from_nanos(100);

        runner::core_distance().is_some_and(|distance| match self {
            Self::Near => distance < FAR,
            Self::Far => distance >= FAR,
        })
    }
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum PlantedName {
    Hang,
    Slow,
    Quick,
    Allocation,
}

fn main() -> ExitCode {
    match Cli::parse().command {
        Command::Ratios(options) => ratios(&options),
        Command::OpenLarge { dir, gib } => open_large::run(&dir, &gib),
        Command::ColdRead { dir } => cold_read::run(&dir),
        Command::Ledgers { dir, millions } => many_ledgers::run(&dir, millions),
        Command::WriteLog { gib, dir } => open_large::write_log(&dir, gib),
        Command::OpenLog { last, dir } => open_large::open_log(&dir, last),
        Command::Selftest { planted, rounds } => {
            let planted = match planted {
                PlantedName::Hang => Planted::Hang,
                PlantedName::Slow => Planted::SlowCase,
                PlantedName::Quick => Planted::QuickCase,
                PlantedName::Allocation => Planted::Allocation,
            };
            let mut settings = Settings { counted_rounds: 1, ..Settings::full() };
            settings.rounds = rounds.unwrap_or(settings.rounds).max(1);
            let watchdog =
                Watchdog::exiting(Duration::from_secs(if planted == Planted::Hang { 1 } else { 60 }));
            let group = selftest::group(planted);
            let name = group.name;
            let judged = run_group(group, &settings, &watchdog, true);
            exit_code(report_targets(&[(name, judged)], true))
        }
    }
}

fn ratios(options: &Ratios) -> ExitCode {
    if folio_sync::pause::COMPILED_IN && !options.smoke {
        eprintln!("cannot measure a build with test pause points: rebuild with only `-p folio-benches`");
        return ExitCode::from(2);
    }
    let mut settings = if options.smoke { Settings::smoke() } else { Settings::full() };
    settings.rounds = options.rounds.unwrap_or(settings.rounds).max(1);
    if !options.smoke && cfg!(debug_assertions) {
        eprintln!("note: debug assertions are enabled, so timings do not represent a release build");
    }
    if !options.smoke && settings.rounds < Settings::FULL_ROUNDS {
        eprintln!(
            "note: time targets are not checked: they need at least {} rounds, got {}",
            Settings::FULL_ROUNDS,
            settings.rounds
        );
    }
    let defaults = groups::NAMES.map(str::to_owned);
    let names = if options.groups.is_empty() { &defaults[..] } else { &options.groups };
    let mut selected = Vec::new();
    for name in names {
        match groups::by_name(name) {
            Ok(group) => selected.push(group),
            Err(reason) if options.groups.is_empty() => eprintln!("note: skipping group {name:?}: {reason}"),
            Err(reason) => {
                eprintln!("cannot run group {name:?}: {reason}");
                return ExitCode::from(2);
            }
        }
    }
    let watchdog = Watchdog::exiting(Duration::from_secs(options.trial_limit_seconds.max(1)));
    let complete = options.only.is_empty();
    let mut ran = Vec::new();
    for mut group in selected {
        group.keep_only(&options.only);
        if let Some(cores) = options.cores
            && let Err(block) = group.run_only_while(move || cores.are_in_use())
        {
            eprintln!("--cores cannot repeat the trials of {block:?}; select other cases with --only");
            return ExitCode::from(2);
        }
        if !group.blocks.is_empty() {
            ran.push((group.name, run_group(group, &settings, &watchdog, complete)));
        }
    }
    if ran.is_empty() {
        eprintln!("no case in the selected groups matches --only {:?}", options.only);
        return ExitCode::from(2);
    }
    exit_code(report_targets(&ran, complete))
}

/// Runs one group, prints its measurements and returns the results of its targets.
fn run_group(mut group: Group, settings: &Settings, watchdog: &Watchdog, complete: bool) -> Vec<Judged> {
    let name = group.name;
    let counts =
        settings.effort == Effort::Smoke || group.targets.iter().any(|target| target.metric.is_counted());
    let settings =
        &Settings { counted_rounds: if counts { settings.counted_rounds } else { 0 }, ..*settings };
    let measure_distance = || (settings.effort == Effort::Full).then(runner::core_distance).flatten();
    let distance_before = measure_distance();
    let report = runner::run(&mut group, settings, watchdog, |round, total| {
        eprintln!("{name}: round {} of {total}", round + 1);
    });
    match settings.effort {
        Effort::Full => {
            println!("\n== {name}: results of {} rounds, {} ==", settings.rounds, runner::machine());
            let [before, after] = [distance_before, measure_distance()].map(|distance| {
                distance.map_or("unknown".to_owned(), |time| format!("{} ns", time.as_nanos()))
            });
            println!("distance between cores: {before} before, {after} after");
            print!("{}", runner::figures(&report));
        }
        Effort::Smoke => {
            println!("\n== {name}: smoke run, allocations per operation ==");
            print!("{}", runner::allocations(&report));
        }
    }
    let mut judged = runner::judge(&report, &group.targets, settings);
    judged.retain(|row| complete || row.verdict != Verdict::NotMeasured);
    judged
}

/// Prints the targets of all groups in one table. Returns `true` if no gate was missed.
fn report_targets(groups: &[(&str, Vec<Judged>)], complete: bool) -> bool {
    let several = groups.len() > 1;
    let judged: Vec<Judged> = groups
        .iter()
        .flat_map(|(group, judged)| {
            judged.iter().map(move |row| {
                let name = if several { format!("{group}: {}", row.name) } else { row.name.clone() };
                Judged { name, ..row.clone() }
            })
        })
        .collect();
    if !judged.is_empty() {
        let names: Vec<&str> = groups.iter().map(|(name, _)| *name).collect();
        println!("\n== {}: targets ==", names.join(", "));
        print!("{}", runner::verdicts(&judged));
    }
    !runner::any_gate_missed(&judged, complete)
}

fn exit_code(good: bool) -> ExitCode {
    if good { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
