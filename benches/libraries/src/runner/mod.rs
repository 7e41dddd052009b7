//! The interleaved ratio runner.
//!
//! # Method
//!
//! A [`Group`] contains [`Block`]s of [`Case`]s. The cases of a block run the same workload in different
//! ways. A *trial* is one run of a case, and a *round* is one trial of every case, in an order that rotates
//! between rounds. The first round is a warm-up and is discarded. A ratio compares two trials of the same
//! round, and the runner reports its median, minimum and maximum over the rounds.
//!
//! The runner records both wall time and the CPU time of all threads: CPU time omits sleep and preemption,
//! while wall time omits parallel work. Allocations are counted in separate rounds because counting adds
//! overhead. A full run omits those rounds for a group without allocation targets.
//!
//! # Targets
//!
//! A [`Target`] sets up to two thresholds on the median of a ratio or an absolute value. A missed *gate*
//! fails the command, and a missed *goal* is only reported. Smoke runs and runs of fewer than 15 timed rounds
//! check only allocation targets. The targets of all groups are printed in one table at the end.
//!
//! # Hangs
//!
//! If a trial exceeds the time limit, the [`Watchdog`] prints the name of the case and exits the process.

mod case;
mod clock;
mod machine;
mod ratio;
mod report;
mod run;
mod sample;
mod table;
mod target;
mod threads;
mod watchdog;

pub use case::{Block, Case, Effort, Group};
pub use clock::{Mark, ThreadMark, ThreadTime, sample_between};
pub use machine::{core_distance, machine};
pub use ratio::{Spread, geometric_mean, to_f64};
pub use report::{Key, Report};
pub use run::{Settings, rotated, run};
pub use sample::{Metric, Sample, with_rate};
pub use table::Table;
pub use target::{
    Against, Better, Judged, Row, Target, Verdict, allocations, any_gate_missed, figures, judge, verdicts,
};
pub use threads::together;
pub use watchdog::{HANG_EXIT_CODE, Watchdog};
