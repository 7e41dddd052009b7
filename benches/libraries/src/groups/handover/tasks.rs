//! The loads of async tasks.
//!
//! The producers and consumers are tasks on a multi-threaded tokio runtime, which each trial starts and stops. The
//! measurement includes opening the channels and spawning the tasks. The funnels and the actors have the shapes of
//! tachyobench's two loads.

mod actors;
mod callers;
mod funnels;

use tokio::runtime::Builder;

use self::actors::Actors;
use self::callers::{Callers, Request};
use self::funnels::Funnels;
use super::channels::{Channel, Crossfire, Fibre, Folio, FolioOne, Kanal, Rapidfire, Tachyonix, Tokio};
use super::task::{Task, WORK_STEPS};
use super::{CROSSFIRE, KANAL, compare, limit_cpu};
use crate::runner::{Block, Case, Effort, Mark, Metric, Row, Sample, Target, sample_between};

/// The case names.
const RECEIVER: &str = "Receiver";
const RECV_ONE: &str = "Receiver::recv_one";
const HANDLER: &str = "handler thread";
const CALL: &str = "Sender::call";
const TOKIO: &str = "tokio mpsc";
const TACHYONIX: &str = "tachyonix";
const RAPIDFIRE: &str = "rapidfire";
const FIBRE: &str = "fibre";

/// The candidates for the best peer. They exclude kanal, which can deliver a send that was cancelled.
const CANCEL_SAFE: [&str; 5] = [TOKIO, TACHYONIX, CROSSFIRE, RAPIDFIRE, FIBRE];

/// The bound of the streams and of the callers.
const BOUND: usize = 1024;

#[derive(Clone, Copy)]
enum Load {
    Funnels(Funnels),
    Actors(Actors),
    Callers(Callers),
}

const LOADS: [(&str, Load); 16] = [
    ("funnels-1", Load::Funnels(Funnels::many(1, 300))),
    ("funnels-10", Load::Funnels(Funnels::many(10, 500))),
    ("funnels-100", Load::Funnels(Funnels::many(100, 1_500))),
    ("funnels-1000", Load::Funnels(Funnels::many(1_000, 2_500))),
    ("funnels-10000", Load::Funnels(Funnels::many(10_000, 2_500))),
    ("actors-1", Load::Actors(Actors { tokens: 1 })),
    ("actors-7", Load::Actors(Actors { tokens: 7 })),
    ("actors-41", Load::Actors(Actors { tokens: 41 })),
    ("actors-241", Load::Actors(Actors { tokens: 241 })),
    ("stream-1", Load::Funnels(Funnels::stream(1, 1_024_000, 0))),
    ("stream-8", Load::Funnels(Funnels::stream(8, 128_000, 0))),
    ("stream-64", Load::Funnels(Funnels::stream(64, 16_000, 0))),
    ("stream-work-8", Load::Funnels(Funnels::stream(8, 20_000, WORK_STEPS))),
    ("callers-1", Load::Callers(Callers { count: 1, each: 50_000 })),
    ("callers-16", Load::Callers(Callers { count: 16, each: 10_000 })),
    ("callers-512", Load::Callers(Callers { count: 512, each: 500 })),
];

impl Load {
    /// Runs one trial on the channel `C`.
    fn trial<C: Channel<Task> + Channel<u64> + Channel<Request>>(self, effort: Effort) -> Sample {
        match self {
            Self::Funnels(funnels) => measure(funnels.run::<C>(effort)),
            Self::Actors(actors) => measure(actors.run::<C>(effort)),
            Self::Callers(callers) => measure(callers.run::<C>(effort)),
        }
    }

    fn cases(self) -> Vec<Case> {
        let mut cases = vec![
            Case::new(RECEIVER, move |effort| self.trial::<Folio>(effort)),
            Case::new(RECV_ONE, move |effort| self.trial::<FolioOne>(effort)),
            Case::new(TOKIO, move |effort| self.trial::<Tokio>(effort)),
            Case::new(TACHYONIX, move |effort| self.trial::<Tachyonix>(effort)),
            Case::new(CROSSFIRE, move |effort| self.trial::<Crossfire>(effort)),
            Case::new(RAPIDFIRE, move |effort| self.trial::<Rapidfire>(effort)),
            Case::new(FIBRE, move |effort| self.trial::<Fibre>(effort)),
            Case::new(KANAL, move |effort| self.trial::<Kanal>(effort)),
        ];

        match self {
            Self::Funnels(stream) if stream.is_plain_stream() => {
                cases.push(Case::new(HANDLER, move |effort| measure(stream.run_with_handler(effort))));
            }
            Self::Callers(callers) => {
                cases.push(Case::new(CALL, move |effort| measure(callers.run_with_call(effort))));
            }
            Self::Funnels(_) | Self::Actors(_) => {}
        }
        cases
    }
}

/// Runs `load`, which returns its number of tasks, on a new runtime. Returns the cost per task.
fn measure(load: impl Future<Output = u64>) -> Sample {
    let runtime = Builder::new_multi_thread().build().expect("failed to start a runtime");

    let start = Mark::now();
    let tasks = runtime.block_on(load);
    sample_between(start, Mark::now(), tasks)
}

pub(super) fn blocks() -> impl Iterator<Item = Block> {
    LOADS.into_iter().map(|(name, load)| Block::new(name, load.cases()))
}

/// Returns a target for the geometric mean, over all loads, of a case's wall time relative to `peers`.
///
/// Each load selects its own fastest peer.
fn limit_mean(case: &str, peers: &[&str], gate: f64, goal: f64) -> Target {
    let label = match peers {
        [peer] => *peer,
        _ => "the best",
    };
    let name = format!("mean of the async loads, wall time of {case} vs {label}");

    let blocks = LOADS.map(|(block, _)| block);
    let against = Row::mean_of_best(&blocks, peers).into();
    Target::lower(name, Row::mean_of_best(&blocks, &[case]), against, Metric::Wall, gate, goal)
}

pub(super) fn targets() -> Vec<Target> {
    let mut targets = vec![
        limit_mean(RECEIVER, &[TACHYONIX, CROSSFIRE, RAPIDFIRE, FIBRE], 0.9, 0.6),
        limit_mean(RECV_ONE, &[TACHYONIX], 1.0, 0.7),
    ];

    for (block, load) in LOADS {
        targets.extend(compare(block, RECEIVER, &[TOKIO]));
        targets.extend(compare(block, RECEIVER, &CANCEL_SAFE));
        targets.extend(compare(block, RECEIVER, &[KANAL]));
        targets.extend(compare(block, RECV_ONE, &[TOKIO]));
        targets.extend(compare(block, RECV_ONE, &[TACHYONIX]));

        match load {
            Load::Funnels(stream) if stream.is_plain_stream() => {
                targets.push(limit_cpu(block, RECEIVER, CROSSFIRE, 1.0, 0.6));
                targets.extend(compare(block, HANDLER, &CANCEL_SAFE));
            }
            Load::Callers(callers) => {
                let (gate, goal) = if callers.count == 1 { (1.0, 0.7) } else { (0.9, 0.6) };
                targets.push(limit_cpu(block, CALL, TOKIO, gate, goal));
                targets.extend(compare(block, CALL, &CANCEL_SAFE));
            }
            Load::Funnels(_) | Load::Actors(_) => {}
        }
    }
    targets
}
