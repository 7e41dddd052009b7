//! Benchmarks of the longest time for which one of 64 threads is blocked by a full queue.

use std::time::{Duration, Instant};

use super::task::{Sink, Task};
use super::threads::Peer;
use super::{CROSSFIRE, EXECUTOR, ours, typed};
use crate::runner::{Block, Case, Effort, Metric, Row, Sample, Target, together};

const BLOCK: &str = "longest wait of 64 producers";

const PRODUCERS: usize = 64;
const BOUND: usize = 512;

pub(super) fn block() -> Block {
    let cases = vec![
        Case::new(EXECUTOR, trial::<ours::Executor>),
        Case::new(CROSSFIRE, trial::<typed::BoundedCrossfire>),
    ];
    Block::new(BLOCK, cases)
}

pub(super) fn target() -> Target {
    let name = format!("{BLOCK} vs {CROSSFIRE}");
    Target::shown(name, Row::case(BLOCK, EXECUTOR), Row::case(BLOCK, CROSSFIRE), Metric::Max)
}

fn trial<P: Peer>(effort: Effort) -> Sample {
    let each = effort.scale(8_000);
    let (sink, finished) = Sink::new(PRODUCERS, each);
    let open = P::open(sink, Some(BOUND));

    let mut waits = [Duration::ZERO; PRODUCERS];
    let mut producers: Vec<Box<dyn FnOnce() + Send>> = Vec::new();
    for (producer, wait) in waits.iter_mut().enumerate() {
        let sender = open.sender.clone();
        producers.push(Box::new(move || *wait = longest_send::<P>(&sender, producer, each)));
    }
    together(each * PRODUCERS as u64, producers);

    finished.recv().expect("the consumer should handle every task");
    (open.close)();

    let longest = waits.into_iter().max().unwrap_or_default();
    Sample::new().with(Metric::Max, longest.as_secs_f64() * 1e9)
}

fn longest_send<P: Peer>(sender: &P::Sender, producer: usize, tasks: u64) -> Duration {
    let mut longest = Duration::ZERO;
    let mut start = Instant::now();
    for sequence in 0..tasks {
        P::send(sender, Task::produce(producer, sequence, 0));

        let end = Instant::now();
        longest = longest.max(end - start);
        start = end;
    }
    longest
}
