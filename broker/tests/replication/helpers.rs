//! Connects manually stepped brokers and reads their logs.

use std::cell::Cell;
use std::time::Duration;

use bytes::Bytes;
use folio_broker::{Answer, Message, RemoteOptions, RemoteStatus, ReplicationError, Topic};
use folio_ledger::Position;
use folio_wire::Entry;

use crate::support::node::{TestNode, watch};

pub(crate) const SECOND: Duration = Duration::from_secs(1);

/// Runs the brokers until none has anything to do.
pub(crate) fn run(nodes: &[&TestNode]) {
    while nodes.iter().map(|node| node.worker.run_all() + node.dispatcher.run_all()).sum::<usize>() > 0 {}
}

/// Lets `time` pass on every broker, in steps of 100 ms.
pub(crate) fn pass(nodes: &[&TestNode], time: Duration) {
    for _ in 0..time.as_millis().div_ceil(100) {
        for node in nodes {
            node.timers.advance(Duration::from_millis(100));
        }
        run(nodes);
    }
}

/// Runs an operation on a remote to its end.
#[track_caller]
pub(crate) fn change(
    node: &TestNode,
    operation: Answer<(), ReplicationError>,
) -> Result<(), ReplicationError> {
    let result = watch(operation);
    run(&[node]);
    result.result()
}

#[track_caller]
pub(crate) fn open(node: &TestNode, name: &str) -> Topic {
    let topic = watch(node.broker.topic(name));
    run(&[node]);
    topic.result().unwrap()
}

/// Replicates the topic `orders` of `source` to `destination`, and returns that topic.
#[track_caller]
pub(crate) fn link(source: &TestNode, destination: &TestNode, options: RemoteOptions) -> Topic {
    source.broker.register_cluster(&options.cluster, destination.broker.connector());
    let topic = source.topic();
    assert_eq!(change(source, topic.add_remote(options)), Ok(()));
    run(&[source, destination]);
    topic
}

pub(crate) fn to_eu() -> RemoteOptions {
    RemoteOptions::geo("us", "eu")
}

#[track_caller]
pub(crate) fn status(topic: &Topic) -> RemoteStatus {
    topic.remote("eu").unwrap()
}

#[track_caller]
pub(crate) fn last_error(topic: &Topic) -> String {
    status(topic).last_error.unwrap().to_string()
}

/// Returns all entries that `topic` retains.
pub(crate) fn log(node: &TestNode, topic: &Topic) -> Vec<Message> {
    let (cursor, mut all) = (topic.ledger().cursor(Position::EARLIEST, || ()), Vec::new());
    while cursor.unread() > 0 {
        let read =
            watch(folio_ledger::ask(|done| cursor.read(10_000, Vec::new(), |read| done.complete(read))));
        while node.worker.run_all() > 0 {}
        let copy = |entry: Message| Message::new(entry.position, Bytes::copy_from_slice(&entry.payload));
        all.extend(read.result().unwrap().into_iter().map(copy));
    }
    all
}

/// Returns the sequence ID of each entry that `topic` retains.
pub(crate) fn sequences(node: &TestNode, topic: &Topic) -> Vec<u64> {
    log(node, topic).iter().map(|entry| Entry::parse(&entry.payload).unwrap().metadata.sequence_id).collect()
}

thread_local! {
    static LIVE_PAYLOADS: Cell<usize> = const { Cell::new(0) };
}

struct Counted(Bytes);

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        LIVE_PAYLOADS.set(LIVE_PAYLOADS.get() - 1);
    }
}

/// Wraps a payload so that [`live_payloads`] counts it.
pub(crate) fn counted(payload: Bytes) -> Bytes {
    LIVE_PAYLOADS.set(LIVE_PAYLOADS.get() + 1);
    Bytes::from_owner(Counted(payload))
}

/// Returns the number of counted payloads of this thread that have not been dropped.
pub(crate) fn live_payloads() -> usize {
    LIVE_PAYLOADS.get()
}
