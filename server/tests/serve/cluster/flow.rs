//! The messages that one connection can have in flight while the log holds its appends.

use std::io::{ErrorKind, Write};
use std::time::Duration;

use folio_broker::wait;
use folio_test_support::{HANG_TIMEOUT, wait_until};

use super::Brokers;
use crate::client::{entry, send};

const PAYLOAD: [u8; 1_000] = [0; 1_000];

fn frames(count: usize) -> Vec<u8> {
    let frames: Vec<_> = (0..count as u64).map(|sequence_id| send(sequence_id, &PAYLOAD)).collect();
    frames.concat()
}

fn in_flight(brokers: &Brokers) -> usize {
    let topic = wait(brokers.server(0).broker().existing_topic("topic")).unwrap();
    topic.statistics().producers[0].1.try_into().unwrap()
}

#[test]
#[ignore = "slow"]
fn one_producer_can_have_64_mebibytes_in_flight() {
    const COUNT: usize = (64 << 20) / PAYLOAD.len() + 1;
    let brokers = Brokers::start(1);
    let mut producer = brokers.producer("topic");
    brokers.link(0).set_bucket_reachable(false);
    producer.write(&frames(COUNT));
    wait_until("all messages are in flight", || in_flight(&brokers) == COUNT);
}

#[test]
fn reading_stops_at_the_publish_buffer_and_resumes_after_the_outage() {
    const COUNT: usize = 20_000;
    let brokers = Brokers::start_with(1, |builder| {
        builder.set("maxMessageSize", "10000").unwrap().set("maxMessagePublishBufferSizeInMB", "1").unwrap()
    });
    let mut producer = brokers.producer("topic");
    brokers.link(0).set_bucket_reachable(false);
    let (frames, mut written) = (frames(COUNT), 0);
    let capacity = |bytes: usize| bytes / entry(0, &PAYLOAD).len();
    producer.0.set_write_timeout(Some(Duration::from_millis(200))).unwrap();
    wait_until("the server stops reading", || match producer.0.write(&frames[written..]) {
        Ok(count) => {
            written += count;
            written == frames.len() && in_flight(&brokers) >= capacity(1_000_000)
        }
        Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
            in_flight(&brokers) >= capacity(1_000_000)
        }
        Err(error) => panic!("{error}"),
    });
    let held = in_flight(&brokers);
    assert!(held <= capacity((1 << 20) + (64 << 10)) + 2, "{held} messages are in flight");

    brokers.link(0).set_bucket_reachable(true);
    producer.0.set_write_timeout(Some(HANG_TIMEOUT)).unwrap();
    let mut socket = producer.0.try_clone().unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| socket.write_all(&frames[written..]).unwrap());
        for sequence_id in 0..COUNT as u64 {
            producer.receipt(sequence_id);
        }
    });
}
