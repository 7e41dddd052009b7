//! Checks that a store has all its messages, acknowledgements and sequence IDs, and accepts new writes.

use std::path::{Path, PathBuf};

use folio_broker::Published;
use folio_broker::client::{Consumer, Producer, ProducerSettings, ReceiveError, Received, wait};

use crate::Shutdown;
use crate::contents::{
    BATCH_ACKS, BATCH_SIZE, BATCHES, EARLY_ORDER_COUNT, EARLY_PRODUCER, ORDER_COUNT, ORDERS, PRODUCER,
    large_ack_set, order, order_acks, properties,
};
use crate::node::{Node, open_log};
use folio_test_support::TempDir;

/// Log format 3, metadata format 1.
#[test]
fn stores_written_by_4b95d9c_open_whole() {
    verify_all(unpack("4b95d9c").path());
}

/// Log format 4, metadata format 2.
#[test]
fn stores_written_by_65eb1ac_open_whole() {
    let directory = unpack("65eb1ac");
    verify_all(directory.path());
    crate::compacted::verify(directory.path());
}

/// Log format 5, metadata format 2.
#[test]
fn stores_written_by_c6f72f61_open_whole() {
    let directory = unpack("c6f72f61");
    verify_all(directory.path());
    crate::compacted::verify(directory.path());
    crate::archived::verify(directory.path());
}

/// Keeps the writer working for the next format version.
#[test]
fn stores_written_by_this_build_open_whole() {
    let directory = TempDir::new("compatibility");
    crate::write::write_all(directory.path());
    verify_all(directory.path());
    crate::compacted::verify(directory.path());
    crate::archived::verify(directory.path());
}

pub(crate) fn archive_path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/compatibility/stores/{name}.tar.gz"))
}

pub(crate) fn unpack(name: &str) -> TempDir {
    let directory = TempDir::new("compatibility");
    let file = std::fs::File::open(archive_path(name)).unwrap();
    tar::Archive::new(flate2::read::GzDecoder::new(file)).unpack(directory.path()).unwrap();
    directory
}

fn verify_all(root: &Path) {
    for shutdown in Shutdown::ALL {
        println!("verifying the {shutdown:?} store");
        let path = root.join(shutdown.directory());
        verify_files(&path, shutdown);
        verify_contents(&path);
    }
}

pub(crate) fn verify_contents(path: &Path) {
    let node = Node::open(path, open_log(path));
    verify_backlogs(&node);
    verify_deduplication_and_append(&node);
    node.close();

    // Reading after a second open also checks what recovery or a migration wrote.
    let node = Node::open(path, open_log(path));
    verify_orders(&node);
    verify_batches(&node);
    node.close();
    let inspection = folio_ledger::inspect(path).unwrap();
    assert!(inspection.is_sound() && inspection.store_id.is_some(), "{inspection}");
}

/// Checks that the store is undamaged and in the state that `shutdown` describes.
fn verify_files(path: &Path, shutdown: Shutdown) {
    let inspection = folio_ledger::inspect(path).unwrap();
    assert!(inspection.is_sound() && inspection.segments > 1, "{inspection}");
    let all_closed = inspection.ledgers.iter().all(|ledger| ledger.info.closed);
    assert_eq!(all_closed, shutdown == Shutdown::Closed, "{inspection}");
    let listed: usize = inspection.managed.iter().map(|managed| managed.ledgers).sum();
    let unlisted = usize::from(shutdown == Shutdown::KilledDuringTrim);
    assert_eq!(inspection.ledgers.len(), listed + unlisted, "{inspection}");
}

fn verify_backlogs(node: &Node) {
    let subscriptions = node.topic(ORDERS).subscriptions();
    let mut backlogs: Vec<_> = subscriptions.iter().map(|info| (info.name.as_str(), info.backlog)).collect();
    backlogs.sort_unstable();
    assert_eq!(
        backlogs,
        order_acks().map(|acks| (acks.subscription, acks.unacked(ORDER_COUNT).len() as u64))
    );
}

fn verify_deduplication_and_append(node: &Node) {
    let producer = Producer::new(&node.broker, ORDERS, ProducerSettings::named(PRODUCER));
    assert_eq!(wait(producer.last_sequence()), Ok(Some(ORDER_COUNT - 1)));
    let send = |sequence| wait(producer.send_message(order(sequence)).unwrap()).unwrap();
    assert_eq!(send(ORDER_COUNT - 1), Published::Duplicate);
    assert!(matches!(send(ORDER_COUNT), Published::At(_)));
    let early = Producer::new(&node.broker, ORDERS, ProducerSettings::named(EARLY_PRODUCER));
    assert_eq!(wait(early.last_sequence()), Ok(Some(EARLY_ORDER_COUNT - 1)));
}

fn verify_orders(node: &Node) {
    let topic = node.topic(ORDERS);
    assert_eq!(*topic.ledger().properties(), properties());
    wait(topic.terminate()).unwrap();
    for acks in order_acks() {
        let messages = drain(&node.consumer(ORDERS, &acks));
        let sequences: Vec<_> = messages.iter().map(|message| message.number).collect();
        assert_eq!(
            sequences,
            [acks.unacked(ORDER_COUNT), vec![ORDER_COUNT]].concat(),
            "{}",
            acks.subscription
        );
        for message in messages {
            let sent = order(message.number);
            assert_eq!((message.key, message.payload), (sent.key, sent.payload));
        }
    }
}

fn verify_batches(node: &Node) {
    let topic = node.topic(BATCHES);
    assert_eq!(topic.closed(), Some(folio_broker::CloseReason::Terminated));
    let messages = drain(&node.consumer(BATCHES, &BATCH_ACKS));
    let payloads: Vec<_> = messages.iter().map(|message| message.payload.clone()).collect();
    let expected: Vec<_> = BATCH_ACKS.unacked(BATCH_SIZE.into()).iter().map(u64::to_string).collect();
    assert_eq!(payloads, expected);

    let cursor = node.large_cursor();
    assert!(cursor.ack_set(messages[0].position) == Some(large_ack_set()), "the large ack set differs");
    assert_eq!(*cursor.properties(), properties());
}

/// Receives and acknowledges messages up to the end of a terminated topic.
fn drain(consumer: &Consumer) -> Vec<Received> {
    let mut messages = Vec::new();
    loop {
        match wait(consumer.receive()) {
            Ok(message) => {
                consumer.acknowledge(&message).unwrap();
                messages.push(message);
            }
            Err(ReceiveError::Ended) => return messages,
            Err(error) => panic!("{error}"),
        }
    }
}
