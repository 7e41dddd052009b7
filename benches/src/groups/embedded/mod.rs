//! Compares the async client API, driven from tokio tasks, with the callback API.
//!
//! One operation encodes a keyed 128-byte message, publishes it, gets its receipt, receives it on a durable
//! subscription, decodes it and acknowledges it. Both sides use a broker with default settings.
//!
//! - `async`: producers and consumers are tasks on a multi-threaded tokio runtime, and handle each message
//!   separately.
//! - `callback`: each producer is a thread. Consumers run on the dispatcher, and acknowledge each delivery
//!   with one call.

mod callback;
mod tasks;

use bytes::Bytes;
use folio_broker::{Broker, wait};

use crate::fixtures::Folder;
use crate::runner::{Against, Block, Case, Effort, Group, Metric, Row, Sample, Target, with_rate};

const TOPIC: &str = "benchmark";
const SUBSCRIPTION: &str = "all";
const PAYLOAD: Bytes = Bytes::from_static(&[7; 128]);
/// The number of messages that each consumer may prefetch, which is the client's default.
const QUEUE: u32 = 1_000;

#[derive(Clone, Copy)]
struct Workload {
    messages: u64,
    is_synced: bool,
    producers: u64,
    /// One consumer has an Exclusive subscription, and several have a `Key_Shared` one.
    consumers: usize,
    /// If set, each producer has this many senders that each wait for one receipt at a time. Otherwise it
    /// sends until it gets backpressure.
    senders: Option<u64>,
}

/// Returns the `embedded` group.
pub fn group() -> Group {
    let base = Workload { messages: 1_000_000, is_synced: false, producers: 1, consumers: 1, senders: None };
    let (mut blocks, mut targets) = (Vec::new(), Vec::new());
    for (store, is_synced, messages) in [("memory", false, 1_000_000), ("synced", true, 400_000)] {
        let base = Workload { messages, is_synced, ..base };
        let workloads = [
            ("1 producer, Exclusive", base),
            ("4 producers, 4 Key_Shared", Workload { producers: 4, consumers: 4, ..base }),
            ("500 waiting senders", Workload { senders: Some(500), ..base }),
        ];
        for (name, workload) in workloads {
            let block = format!("{store}, {name}");
            let cases = vec![
                Case::new("async", move |effort| trial(effort, workload, tasks::run)),
                Case::new("callback", move |effort| trial(effort, workload, callback::run)),
            ];
            let (ours, peer) = (Row::case(&block, "async"), Row::case(&block, "callback"));
            let name = format!("{block}: async vs callback");
            targets.push(Target::higher(name, ours, Against::Row(peer), Metric::Rate, 0.8, 0.8));
            blocks.push(Block::new(block, cases));
        }
    }
    Group { name: "embedded", blocks, targets }
}

fn trial(effort: Effort, workload: Workload, run: fn(&Broker, Workload) -> Sample) -> Sample {
    let folder = workload.is_synced.then(Folder::create);
    let broker = folder.as_ref().map_or_else(Broker::in_memory, |folder| Broker::open(folder.path()));
    let broker = broker.expect("the broker should start");
    let sample = run(&broker, Workload { messages: effort.scale(workload.messages), ..workload });
    wait(broker.close()).expect("the broker should close");
    with_rate(sample)
}

/// Returns 1,000 keys.
fn keys() -> Vec<String> {
    (0..1_000).map(|key| format!("device-{key}")).collect()
}
