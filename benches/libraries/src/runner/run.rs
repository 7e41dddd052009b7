//! Runs the rounds of a group.

use folio_sync::alloc;

use super::{Effort, Group, Report, Watchdog};

/// The workload size and round counts of a run.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The size of each trial's workload.
    pub effort: Effort,
    /// Number of timed rounds, excluding the warm-up round.
    pub rounds: usize,
    /// Number of allocation-counting rounds. They follow the timed rounds, and their timings are discarded.
    pub counted_rounds: usize,
}

impl Settings {
    /// The default number of timed rounds, which is also the minimum for checking time targets.
    pub const FULL_ROUNDS: usize = 15;

    /// Returns the settings of a full run, which checks all targets.
    pub fn full() -> Self {
        Self { effort: Effort::Full, rounds: Self::FULL_ROUNDS, counted_rounds: 3 }
    }

    /// Returns the settings of a smoke run, which runs every case briefly and checks only allocations.
    pub fn smoke() -> Self {
        Self { effort: Effort::Smoke, rounds: 1, counted_rounds: 1 }
    }

    /// Returns `true` if time targets are checked. Allocation targets are always checked.
    pub fn judges_times(&self) -> bool {
        self.effort == Effort::Full && self.rounds >= Self::FULL_ROUNDS
    }
}

/// Returns the indexes `0..count` rotated left by `round`, so that consecutive rounds start differently.
pub fn rotated(count: usize, round: usize) -> impl Iterator<Item = usize> {
    (0..count).map(move |step| (round + step) % count)
}

/// The purpose of a round.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Round {
    WarmUp,
    Timed,
    Counted,
}

/// Runs all rounds of `group` and returns the measurements.
///
/// Calls `progress` before each round with its zero-based index and the total number of rounds.
pub fn run(
    group: &mut Group,
    settings: &Settings,
    watchdog: &Watchdog,
    mut progress: impl FnMut(usize, usize),
) -> Report {
    let mut report = Report::new(group);
    let total = 1 + settings.rounds + settings.counted_rounds;
    for round in 0..total {
        progress(round, total);
        let kind = match round {
            0 => Round::WarmUp,
            _ if round <= settings.rounds => Round::Timed,
            _ => Round::Counted,
        };
        if kind == Round::Counted {
            alloc::resume();
        } else {
            alloc::pause();
        }
        run_round(group, settings.effort, round, kind, watchdog, &mut report);
    }
    alloc::resume();
    report
}

fn run_round(
    group: &mut Group,
    effort: Effort,
    round: usize,
    kind: Round,
    watchdog: &Watchdog,
    report: &mut Report,
) {
    for block in rotated(group.blocks.len(), round) {
        let cases = group.blocks[block].cases.len();
        for case in rotated(cases, round) {
            let name = format!(
                "{}/{}/{}",
                group.name,
                group.blocks[block].name,
                group.blocks[block].cases[case].name()
            );
            let watched = watchdog.watch(name);
            let sample = group.blocks[block].cases[case].trial(effort);
            drop(watched);
            if kind != Round::WarmUp {
                report.add(block, case, &sample, kind == Round::Counted);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::rc::Rc;
    use std::time::Duration;

    use super::super::{Block, Case, Key, Metric, Sample};
    use super::*;

    #[test]
    fn each_round_rotates_the_case_order() {
        let rounds: Vec<Vec<usize>> = (0..4).map(|round| rotated(3, round).collect()).collect();
        assert_eq!(rounds, [[0, 1, 2], [1, 2, 0], [2, 0, 1], [0, 1, 2]]);
        assert_eq!(rotated(0, 5).count(), 0);
    }

    fn logged(name: &'static str, log: &Rc<RefCell<Vec<&'static str>>>) -> Case {
        let log = Rc::clone(log);
        let mut trial = 0.0;
        Case::new(name, move |_| {
            log.borrow_mut().push(name);
            trial += 1.0;
            Sample::new().with(Metric::Cpu, trial).with(Metric::Allocations, trial)
        })
    }

    #[test]
    fn cases_alternate_and_the_warm_up_round_is_discarded() {
        let log = Rc::new(RefCell::new(Vec::new()));
        let cases = vec![logged("a", &log), logged("b", &log)];
        let mut group =
            Group { name: "planted", blocks: vec![Block::new("one", cases)], targets: Vec::new() };
        let settings = Settings { effort: Effort::Smoke, rounds: 2, counted_rounds: 1 };
        let watchdog = Watchdog::exiting(Duration::from_mins(1));
        let mut seen = Vec::new();
        let report = run(&mut group, &settings, &watchdog, |round, total| seen.push((round, total)));

        assert_eq!(*log.borrow(), ["a", "b", "b", "a", "a", "b", "b", "a"]);
        assert_eq!(seen, [(0, 4), (1, 4), (2, 4), (3, 4)]);
        let key = Key::new("one", "a");
        assert_eq!(report.values(&key, Metric::Cpu), [2.0, 3.0], "times come from the timed rounds");
        assert_eq!(report.values(&key, Metric::Allocations), [4.0], "allocations come from the last round");
    }
}
