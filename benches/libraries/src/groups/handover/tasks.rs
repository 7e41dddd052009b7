//! Benchmarks of async tasks that stream into a bounded queue.
//!
//! The producers are tasks on a multi-threaded tokio runtime, and send 24-byte no-op tasks as fast as a bound of 1,024
//! allows. The consumer is another task on that runtime, except for a handler, which has its own thread.

use folio_executor::{BatchingExecutor, Sender};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::mpsc;

use super::trial::{task, verify};
use super::{ASYNC_BOUND, Sink, Task, cpu_and_wall, shown_cpu_and_wall};
use crate::runner::{Against, Block, Case, Effort, Mark, Row, Sample, Target, sample_between};

const SENDERS: &str = "Receiver, senders";
const LANES: &str = "Receiver, lanes";
const HANDLER_SENDERS: &str = "handler, senders";
const HANDLER_LANES: &str = "handler, lanes";
const CROSSFIRE: &str = "crossfire";
const KANAL: &str = "kanal";
const TOKIO: &str = "tokio mpsc";

const PRODUCERS: [u64; 3] = [1, 8, 64];

#[derive(Clone, Copy)]
struct Load {
    producers: u64,
    effort: Effort,
}

fn block_name(producers: u64) -> String {
    let plural = if producers == 1 { "" } else { "s" };
    format!("{producers} streaming async task{plural}")
}

pub(super) fn blocks() -> [Block; 3] {
    PRODUCERS.map(|producers| {
        let case =
            |name, run: fn(Load) -> Sample| Case::new(name, move |effort| run(Load { producers, effort }));
        let cases = vec![
            case(SENDERS, |load| load.trial(open_receiver, send_through_sender)),
            case(LANES, |load| load.trial(open_receiver, send_through_lane)),
            case(HANDLER_SENDERS, |load| load.trial(open_handler, send_through_sender)),
            case(HANDLER_LANES, |load| load.trial(open_handler, send_through_lane)),
            case(CROSSFIRE, Load::crossfire),
            case(KANAL, Load::kanal),
            case(TOKIO, Load::tokio),
        ];
        Block::new(block_name(producers), cases)
    })
}

pub(super) fn targets() -> Vec<Target> {
    let mut targets = Vec::new();
    for block in PRODUCERS.map(block_name) {
        let row = |case| Row::case(&block, case);
        for case in [SENDERS, LANES] {
            let name = format!("{block}, {case} vs {CROSSFIRE}");
            targets.extend(cpu_and_wall(&name, row(case), Against::Row(row(CROSSFIRE)), 1.0, 0.6));
            for peer in [KANAL, TOKIO] {
                targets.extend(shown_cpu_and_wall(
                    &format!("{block}, {case} vs {peer}"),
                    &row(case),
                    &row(peer),
                ));
            }
        }
        for case in [HANDLER_SENDERS, HANDLER_LANES] {
            let name = format!("{block}, {case} vs {CROSSFIRE}");
            targets.extend(shown_cpu_and_wall(&name, &row(case), &row(CROSSFIRE)));
        }
    }
    targets
}

impl Load {
    /// Runs one trial.
    ///
    /// `open` starts the consumer, and returns a sender and whatever must live until the end. `produce` sends the given
    /// number of tasks of the given producer.
    fn trial<S: Clone, K, F: Future<Output = ()> + Send + 'static>(
        self,
        open: impl FnOnce(&Runtime, Sink) -> (S, K),
        produce: impl Fn(S, u64, u64) -> F,
    ) -> Sample {
        let each = self.effort.scale(512_000).div_ceil(self.producers);
        let runtime = Builder::new_multi_thread().build().expect("failed to start a runtime");
        let (sink, finished) = Sink::new(each * self.producers, None);
        let (sender, _consumer) = open(&runtime, sink);

        let start = Mark::now();
        for producer in 0..self.producers {
            runtime.spawn(produce(sender.clone(), producer, each));
        }
        let (end, sum) = finished.recv().expect("the consumer should handle every task");

        verify(sum, self.producers, each);
        sample_between(start, end, each * self.producers)
    }

    fn crossfire(self) -> Sample {
        let open = |runtime: &Runtime, mut sink: Sink| {
            let (sender, receiver) = crossfire::mpsc::bounded_async(ASYNC_BOUND);
            let consumer = runtime.spawn(async move {
                while let Ok(task) = receiver.recv().await {
                    sink.handle(task);
                }
            });
            (sender, consumer)
        };

        self.trial(open, |sender, producer, tasks| async move {
            for sequence in 0..tasks {
                sender.send(task(producer, sequence)).await.expect("the consumer exited early");
            }
        })
    }

    fn kanal(self) -> Sample {
        let open = |runtime: &Runtime, mut sink: Sink| {
            let (sender, receiver) = kanal::bounded_async(ASYNC_BOUND);
            let consumer = runtime.spawn(async move {
                while let Ok(task) = receiver.recv().await {
                    sink.handle(task);
                }
            });
            (sender, consumer)
        };

        self.trial(open, |sender, producer, tasks| async move {
            for sequence in 0..tasks {
                sender.send(task(producer, sequence)).await.expect("the consumer exited early");
            }
        })
    }

    fn tokio(self) -> Sample {
        let open = |runtime: &Runtime, mut sink: Sink| {
            let (sender, mut receiver) = mpsc::channel(ASYNC_BOUND);
            let consumer = runtime.spawn(async move {
                let mut batch = Vec::with_capacity(ASYNC_BOUND);
                while receiver.recv_many(&mut batch, ASYNC_BOUND).await > 0 {
                    batch.drain(..).for_each(|task| sink.handle(task));
                }
            });
            (sender, consumer)
        };

        self.trial(open, |sender, producer, tasks| async move {
            for sequence in 0..tasks {
                sender.send(task(producer, sequence)).await.expect("the consumer exited early");
            }
        })
    }
}

fn open_receiver(runtime: &Runtime, mut sink: Sink) -> (Sender<Task>, ()) {
    let (sender, mut receiver) =
        folio_executor::channel().max_queued(ASYNC_BOUND).open().expect("invalid bound");
    runtime.spawn(async move {
        while let Some(batch) = receiver.recv().await {
            batch.into_iter().for_each(|task| sink.handle(task));
        }
    });
    (sender, ())
}

fn open_handler(_: &Runtime, mut sink: Sink) -> (Sender<Task>, BatchingExecutor<Task>) {
    let builder = BatchingExecutor::builder(move |task| sink.handle(task)).max_queued(ASYNC_BOUND);
    let executor = builder.spawn().expect("failed to spawn a thread");
    (executor.sender(), executor)
}

async fn send_through_sender(sender: Sender<Task>, producer: u64, tasks: u64) {
    for sequence in 0..tasks {
        sender.submit_async(task(producer, sequence)).await.expect("the consumer exited early");
    }
}

async fn send_through_lane(sender: Sender<Task>, producer: u64, tasks: u64) {
    let mut lane = sender.lane();
    for sequence in 0..tasks {
        lane.submit_async(task(producer, sequence)).await.expect("the consumer exited early");
    }
}
