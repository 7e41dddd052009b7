//! Interleaves publishes, the steps of runs, compacted consumers, unloads and crashes, and compares their tables.

use std::collections::BTreeMap;
use std::pin::pin;
use std::task::Poll;

use folio_broker::client::{Consumer, Received};
use folio_test_support::Random;

use super::{TOPIC, broker_with, text};
use crate::helpers::SECOND;
use crate::support::node::TestNode;
use crate::support::seeds::{Counts, run_seeds};

type Table = BTreeMap<String, String>;

fn apply(table: &mut Table, message: &str) {
    match message.split_once('=') {
        Some((key, "")) => drop(table.remove(key)),
        Some((key, value)) => drop(table.insert(key.to_owned(), value.to_owned())),
        None => {}
    }
}

/// A durable consumer, or a reader, that applies what it receives.
#[derive(Default)]
struct Follower {
    consumer: Option<Consumer>,
    table: Table,
    unacked: Vec<Received>,
}

impl Follower {
    fn connect(&mut self, node: &TestNode, is_durable: bool) {
        if self.consumer.is_none() {
            let builder =
                if is_durable { node.broker.consumer(TOPIC, "table") } else { node.broker.reader(TOPIC) };
            self.consumer = Some(node.ok(builder.compacted().queue_size(2)));
            self.unacked.clear();
            self.table.retain(|_, _| is_durable);
        }
    }

    fn receive(&mut self, node: &TestNode) -> bool {
        let Poll::Ready(message) = node.poll(pin!(self.consumer.as_ref().unwrap().receive())) else {
            return false;
        };
        let message = message.unwrap();
        apply(&mut self.table, &text(&message));
        self.unacked.push(message);
        true
    }

    /// Acknowledges in order, as an application must that applies redelivered values.
    fn acknowledge(&mut self, count: usize) {
        for message in self.unacked.drain(..count.min(self.unacked.len())) {
            let _may_have_reconnected = self.consumer.as_ref().unwrap().acknowledge(&message);
        }
    }

    fn catch_up(&mut self, node: &TestNode) {
        node.pass(5 * SECOND, SECOND);
        while self.receive(node) {}
        self.acknowledge(usize::MAX);
    }
}

fn run(seed: u64) -> Counts {
    let (mut random, mut counts, mut expected) = (Random::new(seed), Counts::new(), Table::new());
    let mut node =
        broker_with(|options| options.max_key_bytes = if seed.is_multiple_of(2) { 50 } else { 1 << 20 });
    let mut followers: [Follower; 2] = Default::default();
    for step in 0..150 {
        let which = usize::from(random.below(2) == 0);
        let kind = match random.below(20) {
            0..6 => {
                let message = |_| match (random.below(12), random.below(4)) {
                    (0, _) => "keyless".to_owned(),
                    (key, 0) => format!("{key}="),
                    (key, _) => format!("{key}={step}"),
                };
                let messages = [0; 3].map(message);
                for message in &messages {
                    apply(&mut expected, message);
                }
                if which == 0 {
                    node.put(&messages.join(" "));
                } else {
                    node.put_batch(&messages.join(" "));
                }
                "publish"
            }
            6..9 => {
                drop(node.topic().compact());
                (0..random.below(30)).for_each(|_| _ = node.worker.run_next() || node.dispatcher.run_next());
                "compact"
            }
            9..15 => {
                followers[which].connect(&node, which == 0);
                (0..random.below(4)).for_each(|_| _ = followers[which].receive(&node));
                followers[which].acknowledge(random.below(4));
                "receive"
            }
            15 => {
                followers[which].consumer.take().inspect(Consumer::stop);
                node.run();
                "disconnect"
            }
            16 => {
                node.unload();
                "unload"
            }
            17 => {
                let next = node.next_at_same_time();
                next.topic();
                for follower in &mut followers {
                    follower.consumer = None;
                }
                node = next;
                "crash"
            }
            _ => {
                let follower = &mut followers[which];
                follower.connect(&node, which == 0);
                follower.catch_up(&node);
                assert_eq!(follower.table, expected, "follower {which} in step {step}");
                "check"
            }
        };
        *counts.entry(kind).or_default() += 1;
    }
    node.pass(10 * SECOND, SECOND / 50);
    node.compact();
    let [durable, _] = &mut followers;
    durable.connect(&node, true);
    durable.consumer.as_ref().unwrap().redeliver();
    durable.catch_up(&node);
    assert_eq!((&durable.table, node.ok(durable.consumer.as_ref().unwrap().backlog())), (&expected, 0));
    let values = node.read();
    assert_eq!((values.split_whitespace().count(), node.snapshots().len()), (expected.len(), 1), "{values}");
    counts
}

#[test]
#[ignore = "slow"]
fn compacted_consumers_reach_the_table_of_all_messages() {
    run_seeds(120, &["publish", "compact", "receive", "disconnect", "unload", "crash", "check"], run);
}
