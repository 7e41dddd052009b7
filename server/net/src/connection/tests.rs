//! Tests the state machine without sockets, mainly with random commands on several connections.
//!
//! `FOLIO_SEED` runs one seed. It repeats the random numbers, but not the timing of the broker's threads.

mod peer;

use std::collections::BTreeMap;
use std::sync::Arc;

use folio_broker::BrokerBuilder;
use folio_broker::ledger::wait;
use folio_service::catalog::Key;
use folio_service::config::Settings;
use folio_service::limits::Limits;
use folio_service::names::TopicName;
use folio_service::security::Security;
use folio_service::service::Service;
use folio_service::topics::partitions::PARTITIONS;
use folio_test_support::{env_number, quick_or_long, wait_until};
use folio_wire::message;
use folio_wire::protocol::{Command, command};
use tokio::io::AsyncWriteExt;

use self::peer::Peer;
use super::generate::Random;
use super::{Client, Connection};
use crate::pipe::Pipe;
use crate::socket::{STALL_TIMEOUT, serve};

/// The number of times that each kind of action or response has occurred.
#[derive(Debug, Default)]
struct Counts(BTreeMap<String, u64>);

impl Counts {
    fn add(&mut self, kind: &str) {
        *self.0.entry(kind.to_owned()).or_default() += 1;
    }
}

/// Starts a service in which the topic `name` has `partitions`, and deduplication.
fn service(limits: Limits, name: &str, partitions: u32) -> Arc<Service> {
    let mut settings = Settings::default();
    settings.limits = limits;
    let security = Security::new(&settings.security, false).unwrap();
    let service = Service::start(settings, security, None, BrokerBuilder::in_memory).unwrap();
    let key = Key::topic(&TopicName::parse(name).unwrap());
    wait(service.catalog.set(&key, PARTITIONS, partitions)).unwrap();
    wait(service.catalog.set(&key, "deduplication", true)).unwrap();
    service
}

fn run(seed: u64, counts: &mut Counts) {
    let mut limits = Limits::default();
    limits.max_producers = 5;
    limits.max_consumers = 5;
    let service = service(limits, "parts", 1);
    let (mut random, mut peers) = (Random(seed), [Peer::new(&service), Peer::new(&service)]);
    for _ in 0..1_000 {
        let peer = &mut peers[random.below(2)];
        match random.below(200) {
            0 => peer.drain(counts),
            1 => peer.is_closed = true,
            2 => peer.is_closed |= peer.connection.on_timer(false).is_err(),
            3 => {
                let name = TopicName::parse(random.topic()).map_or_default(|name| name.stored());
                if wait(service.topics.broker.unload_topic(&name)).is_ok() {
                    counts.add("unload");
                }
            }
            4..7 => peer.mutate(&mut random, counts),
            7..30 => peer.settle(counts),
            30..60 => peer.feed(random.below(300), counts),
            60..80 => peer.poll(random.below(3_000), counts),
            _ => peer.generate(&mut random),
        }
        if peer.is_closed {
            *peer = Peer::new(&service);
        }
    }
    for mut peer in peers {
        peer.settle(counts);
    }
    wait_until("the totals are 0", || service.producers.get() + service.consumers.get() == 0);
    for name in service.topics.broker.open_topics() {
        let topic = wait(service.topics.broker.existing_topic(&name)).unwrap();
        wait_until("the topic has no producers or consumers", || !topic.is_in_use());
    }
    wait(service.topics.close()).unwrap();
}

#[test]
fn random_input_gets_well_formed_and_ordered_responses() {
    let mut counts = Counts::default();
    if let Some(seed) = env_number("FOLIO_SEED") {
        return run(seed, &mut counts);
    }
    for seed in 0..quick_or_long(15, 1_000) {
        println!("FOLIO_SEED={seed}");
        run(seed, &mut counts);
    }
    let kinds = "AckResponse ActiveConsumerChange CloseConsumer CloseProducer ConsumerStatsResponse Error \
        GetLastMessageIdResponse GetTopicsResponse LookupResponse Message NewTxnResponse \
        PartitionedMetadataResponse Ping Pong ProducerSuccess SendError SendReceipt Success \
        drain duplicate mutation own-buffer split unload violation";
    for kind in kinds.split(' ') {
        assert!(counts.0.contains_key(kind), "no {kind} in {counts:?}");
    }
    println!("{counts:?}");
}

#[test]
fn one_read_of_requests_cannot_queue_unbounded_output() {
    let mut limits = Limits::default();
    limits.max_buffered_bytes = 16 << 20;
    let service = service(limits, &"x".repeat(400), 100);
    let (mut peer, mut bytes) = (Peer::new(&service), Vec::new());
    peer.settle(&mut Counts::default());
    let list = Command::GetTopics(message!(command::GetTopics { namespace: "public/default".to_owned() }));
    while bytes.len() < 60 << 10 {
        list.encode_frame(0, &mut bytes);
    }
    let connection = &mut peer.connection;
    connection.receive(&bytes).unwrap();
    wait_until("no request is in progress", || {
        connection.handle_events(std::task::Waker::noop());
        connection.requests == 0
    });
    let queued = connection.output().len();
    assert!(queued <= limits.max_buffered_bytes, "{queued} bytes are queued");
}

#[test]
fn a_pipe_that_pauses_within_a_large_frame_is_not_closed() {
    let service = service(Limits::default(), "parts", 1);
    let address = (std::net::Ipv4Addr::LOCALHOST, 0).into();
    let connection = Connection::new(Arc::clone(&service), Client::new(address, address, false));
    let Ok(admitted) = service.admit_connection(false) else { panic!("the connection is refused") };
    // A request counts as waiting until it is polled.
    let _waiter = service.buffers.frames.acquire(1);

    let mut start = Vec::new();
    Command::Connect(command::Connect::default()).encode_frame(0, &mut start);
    Command::Send(command::Send::default()).encode_frame(1 << 20, &mut start);

    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    let [near, mut far] = Pipe::pair();
    runtime.spawn(serve(Box::new(near), connection, admitted, runtime.handle().clone()));
    runtime.block_on(async {
        far.write_all(&start).await.unwrap();
        tokio::time::sleep(3 * STALL_TIMEOUT).await;

        // This exceeds the pipe's capacity, so it completes only if the connection still reads.
        let written = far.write_all(&vec![0; 512 << 10]).await;
        assert!(written.is_ok(), "{written:?}");
    });
}
