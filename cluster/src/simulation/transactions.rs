//! Transactions on a cluster: their outcomes after a repair, and what they cost etcd.

mod costs;
mod damage;
mod debris;

use std::collections::BTreeSet;
use std::time::Duration;

use folio_broker::client::{Consumer, Received, Transaction};
use folio_broker::{Broker, Position, TransactionCoordinator};
use folio_ledger::RepairReport;
use folio_ledger::storage::Seed;
use tokio::time::{sleep, timeout};

use super::paused::{Node, Time, connect, parts};
use super::{index, seeds};
use crate::identity;
use crate::kv::{KeyValue, Kv, Op, Txn};
use crate::log::LogOptions;
use crate::repair;
use crate::test_util::{Faults, MemoryEngines, MemoryKv};

const ID: &str = "0123456789abcdef0123456789abcdef";
const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(3_600);
const JOURNALS: &str = "folio://server/transactions/";

/// A cluster of one broker at a time.
struct World {
    engines: MemoryEngines,
    time: Time,
    node: Node,
}

impl World {
    async fn start() -> Self {
        Self::with_options(LogOptions::default()).await
    }

    async fn with_options(options: LogOptions) -> Self {
        let engines = MemoryEngines::new();
        let name = Op::Put(identity::NAME.to_owned(), identity::encode(ID), None);
        engines.kv.txn(Txn::always(vec![name])).await.unwrap();

        let time = Time::new();
        let node = Node::start(&engines, &time, "broker", options).await;
        Self { engines, time, node }
    }

    fn broker(&self) -> &Broker {
        &self.node.broker
    }

    async fn begin(&self) -> Transaction {
        self.broker().transaction_with_timeout(HOUR).await.unwrap()
    }

    async fn consumer(&self, topic: &str) -> Consumer {
        self.broker().consumer(topic, "reader").shared().queue_size(5_000).await.unwrap()
    }

    async fn send(&self, topic: &str, payloads: impl IntoIterator<Item = impl ToString>) {
        let producer = self.broker().producer(topic).await.unwrap();
        for payload in payloads {
            producer.message(payload.to_string()).send().await.unwrap();
        }
    }

    async fn send_in(&self, transaction: &Transaction, topic: &str, payload: &str) {
        let producer = self.broker().producer(topic).await.unwrap();
        producer.message(payload.to_owned()).transaction(transaction).send().await.unwrap();
    }

    /// Returns the payloads that a new consumer of `topic` receives.
    async fn received(&self, topic: &str) -> BTreeSet<String> {
        available(&self.consumer(topic).await).await.iter().map(text).collect()
    }

    /// Returns etcd's keys without the leased ones, as a copy in the bucket has them.
    fn copy(&self) -> MemoryKv {
        let mut contents = self.engines.kv.contents();
        contents.retain(|found| found.lease.is_none());
        MemoryKv::with_contents(contents)
    }

    /// Makes the broker see one of an earlier release, for the next few minutes.
    async fn add_earlier_release(&self) {
        let lease = self.engines.kv.grant(300 * SECOND).await.unwrap();
        let mark = Op::Put("alive/ffffffffffffffff".to_owned(), "changes".into(), Some(lease));
        self.engines.kv.txn(Txn::always(vec![mark])).await.unwrap();
        sleep(70 * SECOND).await;
    }

    /// Kills the broker, and returns etcd to `copy`.
    async fn restore(&self, copy: &MemoryKv) {
        self.node.kill();
        sleep(SECOND).await;
        self.engines.kv.restore(copy);
    }

    /// Kills the broker, and starts another.
    async fn replace_broker(&mut self) {
        self.node.kill();
        sleep(30 * SECOND).await;
        self.node = Node::start(&self.engines, &self.time, "broker", LogOptions::default()).await;
    }

    /// Repairs the cluster. Returns `None` if that takes longer than `limit`, and is killed.
    async fn try_repair(&self, limit: Duration) -> Option<RepairReport> {
        repair::begin(&*self.engines.kv).await.unwrap();
        let link = self.engines.link();
        link.set_faults(Faults { latency: SECOND / 100, ..Faults::default() });
        let cluster = connect(&link, repair::repair_options());
        let factory = parts(&cluster, &self.time).factory;

        let repaired = timeout(limit, async {
            let mut report = repair::run(&cluster, ID, &|_| {}).await.unwrap();
            if !report.held.is_empty() {
                let ledgers = factory.list().await.unwrap();
                TransactionCoordinator::recover(&factory, &ledgers, &mut report).await.unwrap();
            }
            report
        });
        let report = repaired.await.ok();

        if report.is_some() {
            repair::end(&*self.engines.kv).await.unwrap();
            cluster.close().await.unwrap();
        }
        link.set_etcd_reachable(false);
        link.set_bucket_reachable(false);
        sleep(60 * SECOND).await;
        report
    }

    /// Repairs the cluster, and starts a broker.
    async fn repair(&mut self) -> RepairReport {
        let report = self.try_repair(HOUR).await.unwrap();
        self.replace_broker().await;
        report
    }

    /// Restores an etcd that lacks only a message of the topic `other`, and repairs the cluster.
    async fn repair_again(&mut self) {
        let copy = self.copy();
        self.send("other", [0]).await;
        self.restore(&copy).await;
        self.repair().await;
    }
}

fn text(message: &Received) -> String {
    String::from_utf8(message.payload.to_vec()).unwrap()
}

/// Receives until nothing has arrived for five seconds.
async fn available(consumer: &Consumer) -> Vec<Received> {
    let mut messages = Vec::new();
    while let Ok(message) = timeout(5 * SECOND, consumer.receive()).await {
        messages.push(message.unwrap());
    }
    messages
}

fn set<const N: usize>(payloads: [&str; N]) -> BTreeSet<String> {
    payloads.map(str::to_owned).into()
}

fn mentions_transactions(report: &RepairReport) -> bool {
    report.to_string().contains("transaction")
}

/// An open transaction, with the messages that it has sent to each output, and those that it holds.
struct Open {
    transaction: Transaction,
    sent: [BTreeSet<String>; 2],
    held: BTreeSet<String>,
}

async fn run_seed(seed: &mut Seed) {
    const OUTPUTS: [&str; 2] = ["debit", "credit"];
    const STEPS: u64 = 60;

    let mut world = World::start().await;
    world.send("input", 0..0).await;
    let mut consumer = world.consumer("input").await;
    world.send("input", 0..STEPS).await;
    // The second output may be created after the copy.
    drop(world.consumer(OUTPUTS[0]).await);

    let mut input: BTreeSet<_> = (0..STEPS).map(|number| number.to_string()).collect();
    let mut outputs = [BTreeSet::new(), BTreeSet::new()];
    let mut open: Vec<Open> = Vec::new();
    let mut copy = world.copy();
    let copy_step = seed.below(STEPS);

    for step in 0..STEPS {
        if step == copy_step {
            copy = world.copy();
        }
        if open.is_empty() || open.len() < 3 && seed.happens(200) {
            open.push(Open {
                transaction: world.begin().await,
                sent: Default::default(),
                held: BTreeSet::new(),
            });
        }

        let chosen = index(seed, open.len());
        match seed.below(12) {
            0..4 => {
                let output = index(seed, 2);
                drop(world.consumer(OUTPUTS[output]).await);
                world.send_in(&open[chosen].transaction, OUTPUTS[output], &step.to_string()).await;
                open[chosen].sent[output].insert(step.to_string());
            }
            4..7 => {
                let message = consumer.receive().await.unwrap();
                consumer.acknowledge_in(&open[chosen].transaction, &message).unwrap();
                open[chosen].held.insert(text(&message));
                sleep(SECOND / 10).await;
            }
            7..9 => {
                let Open { transaction, sent, held } = open.swap_remove(chosen);
                transaction.commit().await.unwrap();
                outputs.iter_mut().zip(sent).for_each(|(output, sent)| output.extend(sent));
                input = &input - &held;
            }
            9 => open.swap_remove(chosen).transaction.abort().await.unwrap(),
            10 => sleep(Duration::from_millis(1 << seed.below(19))).await,
            _ if seed.happens(300) => {
                // The embedded transactions cannot move to another broker, so they stay open.
                world.replace_broker().await;
                open.clear();
                let coordinator = world.broker().coordinator();
                for left in coordinator.list_open().await.unwrap() {
                    coordinator.abort(left.id).await.unwrap();
                }
                consumer = world.consumer("input").await;
            }
            _ => {}
        }
    }

    // Without a newer entry, a repair could take the copy for current.
    world.send("other", [0]).await;
    world.restore(&copy).await;
    for _ in 0..seed.below(3) {
        if world.try_repair(Duration::from_millis(seed.below(1_500))).await.is_some() {
            break;
        }
    }
    let report = world.repair().await;

    assert!(!mentions_transactions(&report), "{report}");
    assert_eq!(world.received("input").await, input);
    for (topic, committed) in OUTPUTS.into_iter().zip(outputs) {
        assert_eq!(world.received(topic).await, committed, "{topic}");
    }
}

#[test]
fn transactions_keep_their_outcomes_across_a_repair() {
    for seed in seeds(12, 300) {
        println!("FOLIO_SEED={seed}");
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
        runtime.unwrap().block_on(run_seed(&mut Seed::new(seed)));
    }
}

#[tokio::test(start_paused = true)]
async fn a_commit_that_spans_the_copy_is_whole() {
    let mut world = World::start().await;
    let transaction = world.begin().await;
    world.send_in(&transaction, "debit", "-5").await;
    let copy = world.copy();
    world.send_in(&transaction, "credit", "+5").await;
    transaction.commit().await.unwrap();

    world.restore(&copy).await;
    let report = world.repair().await;
    assert_eq!(report.held, ["credit", "debit"]);
    assert_eq!([world.received("debit").await, world.received("credit").await], [set(["-5"]), set(["+5"])]);
}

#[tokio::test(start_paused = true)]
async fn a_cumulative_acknowledgement_is_restored_with_its_subscription() {
    let mut world = World::start().await;
    drop(world.broker().consumer("input", "other").await.unwrap());
    world.send("input", 0..4).await;
    let copy = world.copy();

    let consumer = world.broker().consumer("input", "reader").await.unwrap();
    let transaction = world.begin().await;
    consumer.acknowledge_up_to_in(&transaction, &available(&consumer).await[2]).unwrap();
    transaction.commit().await.unwrap();

    world.restore(&copy).await;
    world.repair().await;
    assert_eq!(world.received("input").await, set(["3"]));
}

#[tokio::test(start_paused = true)]
async fn a_seek_before_the_copy_is_not_undone() {
    // The record is still there after the first wait, and deleted after the second.
    for wait in [Duration::ZERO, 600 * SECOND] {
        let mut world = World::start().await;
        drop(world.broker().consumer("input", "other").await.unwrap());
        let consumer = world.consumer("input").await;
        world.send("input", [0]).await;

        let transaction = world.begin().await;
        consumer.acknowledge_in(&transaction, &consumer.receive().await.unwrap()).unwrap();
        transaction.commit().await.unwrap();
        consumer.seek(Position::EARLIEST).await.unwrap();
        sleep(wait).await;

        let copy = world.copy();
        world.send("other", [0]).await;
        world.restore(&copy).await;
        world.repair().await;
        assert_eq!(world.received("input").await, set(["0"]));
    }
}

#[tokio::test(start_paused = true)]
async fn a_commit_is_neither_answered_nor_delivered_before_the_bucket_has_it() {
    let world = World::start().await;
    let consumer = world.consumer("output").await;
    let transaction = world.begin().await;
    world.send_in(&transaction, "output", "a").await;

    world.node.link.set_bucket_reachable(false);
    let mut commit = Box::pin(transaction.commit());
    assert!(timeout(SECOND, &mut commit).await.is_err());
    assert!(available(&consumer).await.is_empty());
    assert!(timeout(Duration::ZERO, &mut commit).await.is_err());

    world.node.link.set_bucket_reachable(true);
    commit.await.unwrap();
    assert_eq!(available(&consumer).await.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn beside_an_earlier_release_no_transaction_is_taken_for_aborted() {
    let mut world = World::start().await;
    world.begin().await.abort().await.unwrap();
    world.add_earlier_release().await;
    let copy = world.copy();

    // The other broker could have committed this.
    let transaction = world.begin().await;
    world.send_in(&transaction, "output", "a").await;
    world.restore(&copy).await;

    let report = world.repair().await;
    assert!(report.to_string().contains(r#"some transactions of "output""#), "{report}");
    assert_eq!(world.received("output").await, set(["a"]));
}

#[tokio::test(start_paused = true)]
async fn the_first_transactions_beside_an_earlier_release_are_reported() {
    let mut world = World::start().await;
    world.add_earlier_release().await;
    let copy = world.copy();

    let transaction = world.begin().await;
    world.send_in(&transaction, "output", "a").await;
    world.send("other", [0]).await;
    world.restore(&copy).await;

    let report = world.repair().await;
    assert!(report.to_string().contains(r#"some transactions of "output""#), "{report}");
    assert!(!report.to_string().contains(r#"transactions of "other""#), "{report}");
    assert_eq!(world.received("output").await, set(["a"]));
}

#[tokio::test(start_paused = true)]
async fn a_topic_that_had_not_joined_in_the_copy_stays_committed_although_it_is_opened_late() {
    let mut world = World::start().await;
    let transaction = world.begin().await;
    let is_record = |found: &KeyValue| found.key.starts_with("m/txn/");
    let record = world.copy().contents().into_iter().find(is_record).unwrap();

    // The topic has stored the writer, and the record is from before its join.
    world.broker().create_topic("output").await.unwrap().join_transaction(transaction.id()).await.unwrap();
    let mut contents = world.copy().contents();
    *contents.iter_mut().find(|found| is_record(found)).unwrap() = record;
    world.send_in(&transaction, "output", "a").await;
    transaction.commit().await.unwrap();

    world.restore(&MemoryKv::with_contents(contents)).await;
    world.repair().await;
    sleep(1_200 * SECOND).await;
    assert!(!world.copy().contents().iter().any(is_record));
    assert_eq!(world.received("output").await, set(["a"]));
}

#[tokio::test(start_paused = true)]
async fn a_second_repair_does_not_undo_a_seek() {
    let mut world = World::start().await;
    let consumer = world.consumer("input").await;
    world.send("input", [0]).await;
    let copy = world.copy();
    let transaction = world.begin().await;
    consumer.acknowledge_in(&transaction, &consumer.receive().await.unwrap()).unwrap();
    transaction.commit().await.unwrap();

    world.restore(&copy).await;
    world.repair().await;
    assert_eq!(world.received("input").await, set([]));
    world.consumer("input").await.seek(Position::EARLIEST).await.unwrap();

    world.repair_again().await;
    assert_eq!(world.received("input").await, set(["0"]));
}

#[tokio::test(start_paused = true)]
async fn acknowledgements_in_a_topic_that_never_learned_of_the_commit_are_reported() {
    let mut world = World::start().await;
    world.broker().coordinator().set_resolver(|_, _| async { false });
    let consumer = world.consumer("input").await;
    world.send("input", [0]).await;
    let copy = world.copy();

    let transaction = world.begin().await;
    consumer.acknowledge_in(&transaction, &consumer.receive().await.unwrap()).unwrap();
    sleep(SECOND / 10).await;
    consumer.close().await.unwrap();
    world.broker().unload_topic("input").await.unwrap();
    transaction.commit().await.unwrap();

    world.restore(&copy).await;
    let report = world.repair().await;
    assert!(report.to_string().contains(r#"transactions made in "input""#), "{report}");
}

#[tokio::test(start_paused = true)]
async fn acknowledgements_are_not_restored_at_positions_that_brokers_have_used_again() {
    let mut world = World::start().await;
    let copy = world.copy();
    let consumer = world.consumer("input").await;
    world.send("input", ["old"]).await;
    let transaction = world.begin().await;
    let old = consumer.receive().await.unwrap();
    consumer.acknowledge_in(&transaction, &old).unwrap();
    transaction.commit().await.unwrap();

    world.restore(&copy).await;
    world.replace_broker().await;
    let consumer = world.consumer("input").await;
    world.send("input", ["new"]).await;
    assert_eq!(consumer.receive().await.unwrap().position, old.position);
    world.node.kill();
    sleep(60 * SECOND).await;

    let report = world.repair().await;
    assert!(report.has_diverged && mentions_transactions(&report), "{report}");
    assert_eq!(world.received("input").await, set(["new", "old"]));

    world.repair_again().await;
    assert_eq!(world.received("input").await, set(["new", "old"]));
}

#[tokio::test(start_paused = true)]
async fn journals_are_deleted_after_nine_days() {
    let engines = MemoryEngines::new();
    let mut counts = Vec::new();

    for day in 0..12 {
        let time = Time::later_by(day * 24 * HOUR);
        let cluster = connect(&engines.link(), LogOptions::default());
        let broker = Broker::new(folio_broker::BrokerOptions::default(), parts(&cluster, &time)).unwrap();
        sleep(SECOND).await;
        broker.transaction().await.unwrap().commit().await.unwrap();
        sleep(SECOND).await;
        counts.push(broker.ledger_factory().names(JOURNALS).await.unwrap().len());

        broker.close().await.unwrap();
        cluster.close().await.unwrap();
    }
    assert_eq!(counts, [1, 2, 3, 4, 5, 6, 7, 8, 9, 9, 9, 9]);
}
