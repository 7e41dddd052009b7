//! Benchmarks of callers that await their replies, which a pause or a late wake-up would delay.
//!
//! The consumer replies to a whole batch at once, after a sleep that stands for a sync. The peer is a bounded crossfire
//! channel, whose consumer takes up to one bound of waiting requests as its batch.

use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use folio_executor::{BatchingExecutor, Handler};

use super::CROSSFIRE;
use crate::runner::{Block, Case, Effort, Metric, Row, Sample, Target, together};

/// The name differs from that in the loads, whose target for allocations would otherwise count the reply channels.
const OURS: &str = "senders";

type Request = mpsc::Sender<()>;

#[derive(Clone, Copy)]
struct Load {
    name: &'static str,
    callers: u64,
    /// The number of requests that a caller sends before it awaits their replies.
    window: u64,
    rounds: u64,
    bound: usize,
    sync: Duration,
}

const LOADS: [Load; 3] = [
    Load {
        name: "one caller that awaits each reply",
        callers: 1,
        window: 1,
        rounds: 2_000,
        bound: 512,
        sync: Duration::ZERO,
    },
    Load {
        name: "group commit by 64 callers, bound of 16",
        callers: 64,
        window: 1,
        rounds: 25,
        bound: 16,
        sync: Duration::from_micros(200),
    },
    Load {
        name: "group commit by 64 callers with 8 in flight, bound of 128",
        callers: 64,
        window: 8,
        rounds: 20,
        bound: 128,
        sync: Duration::from_micros(200),
    },
];

struct Commit {
    batch: Vec<Request>,
    sync: Duration,
}

impl Handler<Request> for Commit {
    fn run(&mut self, request: Request) {
        self.batch.push(request);
    }

    fn batch_ended(&mut self) {
        thread::sleep(self.sync);
        for request in self.batch.drain(..) {
            request.send(()).expect("the caller should be waiting");
        }
    }
}

impl Load {
    fn commit(self) -> Commit {
        Commit { batch: Vec::new(), sync: self.sync }
    }

    fn executor(self) -> BatchingExecutor<Request> {
        BatchingExecutor::handled_by(self.commit())
            .max_queued(self.bound)
            .spawn()
            .expect("failed to spawn a thread")
    }

    /// Runs the callers, each with its own handle. `submit` returns `true` on success.
    fn call<H: Send>(
        self,
        effort: Effort,
        handle: impl Fn() -> H,
        submit: fn(&H, Request) -> bool,
    ) -> Sample {
        let rounds = effort.scale(self.rounds);
        let callers = (0..self.callers).map(|_| -> Box<dyn FnOnce() + Send> {
            let handle = handle();
            Box::new(move || {
                let (request, replies) = mpsc::channel();
                for _ in 0..rounds {
                    for _ in 0..self.window {
                        assert!(submit(&handle, request.clone()), "the consumer exited early");
                    }
                    for _ in 0..self.window {
                        replies.recv().expect("this thread has a sender");
                    }
                }
            })
        });
        together(rounds * self.window * self.callers, callers.collect())
    }

    fn ours(self, effort: Effort) -> Sample {
        let executor = self.executor();
        self.call(effort, || executor.sender(), |sender, request| sender.submit_blocking(request).is_ok())
    }

    fn crossfire(self, effort: Effort) -> Sample {
        let (sender, receiver) = crossfire::mpsc::bounded_blocking(self.bound);
        let consumer = thread::spawn(move || {
            let mut commit = self.commit();
            while let Ok(first) = receiver.recv() {
                commit.run(first);
                commit.batch.extend((1..self.bound).map_while(|_| receiver.try_recv().ok()));
                commit.batch_ended();
            }
        });

        let sample =
            self.call(effort, move || sender.clone(), |sender, request| sender.send(request).is_ok());
        consumer.join().expect("the consumer panicked");
        sample
    }
}

pub(super) fn blocks() -> [Block; 3] {
    LOADS.map(|load| {
        let cases = vec![
            Case::new(OURS, move |effort| load.ours(effort)),
            Case::new(CROSSFIRE, move |effort| load.crossfire(effort)),
        ];
        Block::new(load.name, cases)
    })
}

pub(super) fn targets() -> impl Iterator<Item = Target> {
    LOADS.into_iter().map(|Load { name, .. }| {
        let title = format!("{name}, wall time vs {CROSSFIRE}");
        Target::shown(title, Row::case(name, OURS), Row::case(name, CROSSFIRE), Metric::Wall)
    })
}
