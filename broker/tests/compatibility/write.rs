//! Writes the fixture stores with the current code.

use std::io::{BufRead, BufReader, Read};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc;
use std::time::Duration;

use folio_broker::client::{Consumer, Producer, ProducerSettings, wait};
use folio_broker::{AccessMode, ProducerListener, ProducerOptions, Publish, PublishError, Published};
use folio_ledger::storage::{Done, LogStorage};
use folio_sync::time::Instant;
use folio_test_support::forward_log_storage;
use folio_wire::{BatchMessage, Entry, Metadata};

use crate::Shutdown;
use crate::contents::{
    Acks, BATCH_ACKS, BATCH_SIZE, BATCHES, EARLY_ORDER_COUNT, EARLY_PRODUCER, ORDER_COUNT, ORDERS, PRODUCER,
    TRIMMED_LEDGERS, large_ack_set, order, order_acks, properties,
};
use crate::node::{Node, open_log};

const CHILD_STORE: &str = "FOLIO_FIXTURE_CHILD";
const READY: &str = "store written";

/// Writes the archive that `FOLIO_FIXTURE` names, such as `4b95d9c`.
#[test]
#[ignore = "run once for each new format version"]
pub(crate) fn write_stores() {
    let name = std::env::var("FOLIO_FIXTURE").expect("FOLIO_FIXTURE must name the archive");
    let directory = folio_test_support::TempDir::new("fixture");
    write_all(directory.path());
    let file = std::fs::File::create_new(crate::verify::archive_path(&name)).unwrap();
    let mut archive = tar::Builder::new(flate2::write::GzEncoder::new(file, flate2::Compression::best()));
    archive.mode(tar::HeaderMode::Deterministic);
    archive.sparse(false);
    archive.append_dir_all(".", directory.path()).unwrap();
    archive.into_inner().unwrap().finish().unwrap();
}

/// Writes the compacted and the archived store under `root`, and one for each [`Shutdown`] from a child process.
pub(crate) fn write_all(root: &Path) {
    crate::compacted::write(root);
    for shutdown in Shutdown::ALL {
        let mut child = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", "write::child", "--ignored", "--nocapture"])
            .env(CHILD_STORE, root.join(shutdown.directory()))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let is_ready = lines.any(|line| line.unwrap().ends_with(READY));
        child.kill().unwrap();
        child.wait().unwrap();
        assert!(is_ready, "the writer of the {shutdown:?} store exited early");
    }
    crate::archived::write(root);
}

#[test]
#[ignore = "the child process of write_all"]
fn child() {
    let Some(path) = std::env::var_os(CHILD_STORE) else { return };
    let path = Path::new(&path);
    let shutdown = Shutdown::ALL.into_iter().find(|shutdown| path.ends_with(shutdown.directory())).unwrap();
    std::fs::create_dir(path).unwrap();
    let (sender, deletions) = mpsc::channel();
    let limit = if shutdown == Shutdown::KilledDuringTrim { TRIMMED_LEDGERS - 1 } else { u64::MAX };
    let node =
        Node::open(path, DeleteLimiter { log: open_log(path), limit, count: AtomicU64::new(0), sender });
    write_batches(&node);
    let clients = write_orders(&node);
    for _ in 0..TRIMMED_LEDGERS {
        deletions.recv_timeout(Duration::from_secs(60)).unwrap();
    }
    if shutdown == Shutdown::Closed {
        drop(clients);
        node.close();
    }
    println!("{READY}");
    // Blocks until the parent kills this process or exits.
    std::io::stdin().read_to_end(&mut Vec::new()).unwrap();
}

/// Returns the clients, so that they are still connected when the process is killed.
fn write_orders(node: &Node) -> (Producer, [Consumer; 4]) {
    let consumers = order_acks().map(|acks| node.consumer(ORDERS, &acks));
    let producer = Producer::new(&node.broker, ORDERS, ProducerSettings::named(PRODUCER));
    let early = Producer::new(&node.broker, ORDERS, ProducerSettings::named(EARLY_PRODUCER));
    for sequence in 0..ORDER_COUNT {
        let producer = if sequence < EARLY_ORDER_COUNT { &early } else { &producer };
        wait(producer.send_message(order(sequence)).unwrap()).unwrap();
    }
    wait(node.topic(ORDERS).ledger().set_properties(properties())).unwrap();
    for (consumer, acks) in consumers.iter().zip(order_acks()) {
        acknowledge(consumer, &acks, ORDER_COUNT);
    }
    (producer, consumers)
}

fn write_batches(node: &Node) {
    let (topic, consumer) = (node.topic(BATCHES), node.consumer(BATCHES, &BATCH_ACKS));
    let cursor = node.large_cursor();
    let mut payload = Vec::new();
    for index in 0..BATCH_SIZE {
        BatchMessage::new(index.to_string().as_bytes()).encode_into(&mut payload).unwrap();
    }
    let highest_sequence = u64::from(BATCH_SIZE) - 1;
    let mut metadata = Metadata::new(PRODUCER, 0, 0);
    (metadata.messages_in_batch, metadata.highest_sequence_id) = (Some(BATCH_SIZE), Some(highest_sequence));
    let mut batch = Publish::new(0, Entry::new(metadata, &payload).encode().unwrap().into());
    (batch.messages, batch.highest_sequence) = (BATCH_SIZE, highest_sequence);
    let options = ProducerOptions { access: AccessMode::Exclusive, ..ProducerOptions::named(PRODUCER) };
    let mut producer = wait(topic.producer(options, IgnoreReceipts)).unwrap();
    let _pressure = producer.publish(batch);
    acknowledge(&consumer, &BATCH_ACKS, BATCH_SIZE.into());

    let position = wait(topic.terminate()).unwrap();
    cursor.delete_batch_indexes(position, &large_ack_set()).unwrap();
    cursor.set_properties(properties()).unwrap();
    wait(cursor.flush()).unwrap();
}

/// Receives `count` messages, acknowledges those in `acks` and persists the acknowledgements.
fn acknowledge(consumer: &Consumer, acks: &Acks, count: u64) {
    for _ in 0..count {
        let message = wait(consumer.receive()).unwrap();
        if acks.contains(message.number) {
            consumer.acknowledge(&message).unwrap();
        }
    }
    wait(consumer.subscription().unwrap().flush()).unwrap();
}

struct IgnoreReceipts;

impl ProducerListener for IgnoreReceipts {
    fn published(&self, _sequence: u64, _result: Result<Published, PublishError>, _at: Instant) {}
}

/// A log that performs `limit` deletions and stalls the rest. It reports both kinds to `sender`.
struct DeleteLimiter<L> {
    log: L,
    limit: u64,
    count: AtomicU64,
    sender: mpsc::Sender<()>,
}

impl<L: LogStorage> LogStorage for DeleteLimiter<L> {
    forward_log_storage!(
        self.log => capabilities, create, append, read, last_confirmed, close, recover, list, summary, pair
    );

    fn delete(&self, ledger: i64, epoch: u64, done: Done<()>) {
        let sender = self.sender.clone();
        if self.count.fetch_add(1, Ordering::Relaxed) < self.limit {
            let report = move |result| {
                done.complete(result);
                sender.send(()).unwrap();
            };
            self.log.delete(ledger, epoch, Done::new(report));
        } else {
            // Dropping the callback would complete the deletion with an error.
            std::mem::forget(done);
            sender.send(()).unwrap();
        }
    }
}
