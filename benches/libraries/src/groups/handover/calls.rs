//! Benchmarks of async tasks that await a reply to each request.
//!
//! The callers and the consumer are tasks on one multi-threaded tokio runtime, and the queue has a bound of 1,024. The
//! peers send a tokio `oneshot` channel with each request. Tokio's `mpsc` is drained with `recv_many`.

use std::hint::black_box;

use folio_executor::Call;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{mpsc, oneshot};

use super::{ASYNC_BOUND, cpu_and_wall, shown_cpu_and_wall};
use crate::runner::{Against, Block, Case, Effort, Mark, Row, Sample, Target, sample_between};

const OURS: &str = "Sender::call";
const TOKIO: &str = "tokio mpsc";
const CROSSFIRE: &str = "crossfire";
const KANAL: &str = "kanal";

type Request = (u64, oneshot::Sender<u64>);

#[derive(Clone, Copy)]
struct Load {
    name: &'static str,
    callers: u64,
    calls: u64,
    /// The required and the desired CPU time, relative to tokio's channel.
    gate: f64,
    goal: f64,
}

const LOADS: [Load; 3] = [
    Load { name: "1 async caller", callers: 1, calls: 100_000, gate: 1.0, goal: 0.7 },
    Load { name: "16 async callers", callers: 16, calls: 160_000, gate: 0.9, goal: 0.6 },
    Load { name: "512 async callers", callers: 512, calls: 256_000, gate: 0.9, goal: 0.6 },
];

pub(super) fn blocks() -> [Block; 3] {
    LOADS.map(|load| {
        let case = |name, run: fn(Load, Effort) -> Sample| Case::new(name, move |effort| run(load, effort));
        let cases = vec![
            case(OURS, Load::ours),
            case(TOKIO, Load::tokio),
            case(CROSSFIRE, Load::crossfire),
            case(KANAL, Load::kanal),
        ];
        Block::new(load.name, cases)
    })
}

pub(super) fn targets() -> Vec<Target> {
    let mut targets = Vec::new();
    for Load { name, gate, goal, .. } in LOADS {
        let ours = Row::case(name, OURS);
        let tokio = Against::Row(Row::case(name, TOKIO));
        targets.extend(cpu_and_wall(&format!("{name} vs {TOKIO}"), ours.clone(), tokio, gate, goal));

        for peer in [CROSSFIRE, KANAL] {
            targets.extend(shown_cpu_and_wall(&format!("{name} vs {peer}"), &ours, &Row::case(name, peer)));
        }
    }
    targets
}

fn result_of(request: u64) -> u64 {
    black_box(request + 1)
}

fn answer((request, reply): Request) {
    reply.send(result_of(request)).expect("the caller should be waiting");
}

/// Makes `calls` calls through a peer's sender, each with a reply channel of its own.
macro_rules! call_through_peer {
    () => {
        |sender, calls| async move {
            for request in 0..calls {
                let (reply, response) = oneshot::channel();
                assert!(sender.send((request, reply)).await.is_ok(), "the consumer exited early");
                assert_eq!(response.await, Ok(request + 1));
            }
        }
    };
}

impl Load {
    /// Runs one trial. `open` starts the consumer and returns a sender. `call` makes the given number of calls.
    fn trial<S: Clone, F: Future<Output = ()> + Send + 'static>(
        self,
        effort: Effort,
        open: impl FnOnce(&Runtime) -> S,
        call: impl Fn(S, u64) -> F,
    ) -> Sample {
        let each = effort.scale(self.calls).div_ceil(self.callers);
        let runtime = Builder::new_multi_thread().build().expect("failed to start a runtime");
        let sender = open(&runtime);

        let start = Mark::now();
        let callers: Vec<_> = (0..self.callers).map(|_| runtime.spawn(call(sender.clone(), each))).collect();
        for caller in callers {
            runtime.block_on(caller).expect("a caller panicked");
        }
        sample_between(start, Mark::now(), each * self.callers)
    }

    fn ours(self, effort: Effort) -> Sample {
        let open = |runtime: &Runtime| {
            let builder = folio_executor::channel::<Call<u64, u64>>().max_queued(ASYNC_BOUND);
            let (sender, mut receiver) = builder.open().expect("invalid bound");
            runtime.spawn(async move {
                while let Some(batch) = receiver.recv().await {
                    for call in batch {
                        let result = result_of(*call);
                        call.reply(result);
                    }
                }
            });
            sender
        };

        self.trial(effort, open, |sender, calls| async move {
            for request in 0..calls {
                assert_eq!(sender.call(request).await, Ok(request + 1));
            }
        })
    }

    fn tokio(self, effort: Effort) -> Sample {
        let open = |runtime: &Runtime| {
            let (sender, mut receiver) = mpsc::channel(ASYNC_BOUND);
            runtime.spawn(async move {
                let mut batch = Vec::with_capacity(ASYNC_BOUND);
                while receiver.recv_many(&mut batch, ASYNC_BOUND).await > 0 {
                    batch.drain(..).for_each(answer);
                }
            });
            sender
        };
        self.trial(effort, open, call_through_peer!())
    }

    fn crossfire(self, effort: Effort) -> Sample {
        let open = |runtime: &Runtime| {
            let (sender, receiver) = crossfire::mpsc::bounded_async(ASYNC_BOUND);
            runtime.spawn(async move {
                while let Ok(request) = receiver.recv().await {
                    answer(request);
                }
            });
            sender
        };
        self.trial(effort, open, call_through_peer!())
    }

    fn kanal(self, effort: Effort) -> Sample {
        let open = |runtime: &Runtime| {
            let (sender, receiver) = kanal::bounded_async(ASYNC_BOUND);
            runtime.spawn(async move {
                while let Ok(request) = receiver.recv().await {
                    answer(request);
                }
            });
            sender
        };
        self.trial(effort, open, call_through_peer!())
    }
}
