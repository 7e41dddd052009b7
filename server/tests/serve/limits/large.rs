//! Messages above the default `maxMessageSize`, on each path that stores or returns them.

use std::process::{Command, Stdio};
use std::time::Duration;

use folio::{Server, ServerBuilder};
use folio_broker::ledger::storage::FileOptions;
use folio_broker::{Broker, wait};
use folio_cluster::Cluster;
use folio_cluster::test_util::MemoryEngines;
use folio_test_support::{quick_or_long, wait_until};
use folio_wire::{Entry, Metadata};

use crate::client::{Client, change, http, send_entry};
use crate::compaction::{compact, compacted, put, values};
use crate::replication::{receive, replicate};

/// Returns the limit under test. The lower one already needs larger segments.
fn limit() -> usize {
    quick_or_long(9 << 20, 32 << 20)
}

fn raised() -> ServerBuilder {
    Server::builder().set("maxMessageSize", &limit().to_string()).unwrap()
}

/// Returns a text of `bytes` bytes in which a misplaced block would show.
fn text(bytes: usize) -> String {
    let mut text = "abcdefghijklmnopqrstuvw".repeat(bytes / 23 + 1);
    text.truncate(bytes);
    text
}

#[track_caller]
fn assert_compacts_to(server: &Server, value: &str) {
    put(&mut Client::producer(server, "prices"), "small=1");
    compact(server);

    let mut reader = Client::connect(server.address());
    reader.succeed(&compacted("prices", |_| ()));
    assert!(values(&mut reader) == [value, "1"]);
}

/// Runs `folio` as a client of `server`, and returns its output.
fn shell(server: &Server, arguments: &str, input: Stdio) -> Vec<u8> {
    let mut command = Command::new(env!("CARGO_BIN_EXE_folio"));
    command.env_remove("FOLIO_TOKEN").args(arguments.split(' ')).args(["--url", &server.url()]);

    let output = command.stdin(input).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    output.stdout
}

#[test]
fn a_message_on_disk_outlasts_a_lower_limit_and_a_repair() {
    let [store, copy] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let value = text(limit());
    Server::builder().open(store.path()).unwrap().shutdown().unwrap();

    let server = raised().open(store.path()).unwrap();
    change(&server, "PUT", "persistent/public/default/prices/subscription/s", "");
    put(&mut Client::producer(&server, "prices"), &format!("large={value}"));
    assert_compacts_to(&server, &value);
    server.shutdown().unwrap();

    let server = Server::builder().open(store.path()).unwrap();
    assert_compacts_to(&server, &value);
    let (status, peeked) =
        http(&server, "GET", "persistent/public/default/prices/subscription/s/position/1", "");
    assert!(status == 200 && peeked == value);
    server.shutdown().unwrap();

    assert!(folio::repair(store.path(), copy.path(), drop).unwrap().is_lossless());
    let server = Server::builder().open(copy.path()).unwrap();
    assert!(shell(&server, "consume prices -s s -n 1", Stdio::null()).trim_ascii_end() == value.as_bytes());
}

#[test]
fn repair_copies_an_entry_that_compaction_has_moved_to_a_smaller_segment() {
    const SEGMENT_BYTES: u32 = 256 << 10;
    let [store, copy] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let value = text(60 << 10);
    let open = |entry_bytes| {
        let files = FileOptions { segment_bytes: SEGMENT_BYTES, ..FileOptions::default() };
        Broker::builder().files(files).allow_entry_bytes(entry_bytes).open(store.path()).unwrap()
    };
    let publish = |broker: &Broker, topic: &str, value: &str| {
        wait(async {
            let _consumer = broker.consumer(topic, "s").await.unwrap();
            broker.producer(topic).await.unwrap().message(value.to_owned()).send().await.unwrap();
        });
    };

    let broker = open(64 << 10);
    publish(&broker, "large", &value);
    wait(broker.close()).unwrap();

    let broker = open(0);
    for index in 0..20 {
        let topic = format!("garbage-{index}");
        publish(&broker, &topic, &value[..30 << 10]);
        wait(broker.force_delete_topic(&topic)).unwrap();
    }
    wait_until("only small segments remain", || {
        let files = std::fs::read_dir(store.path()).unwrap().flatten();
        let mut segments = files.filter(|file| file.file_name().to_string_lossy().starts_with("segment-"));
        segments.all(|file| file.metadata().is_ok_and(|file| file.len() <= SEGMENT_BYTES.into()))
    });
    wait(broker.close()).unwrap();

    assert!(folio::repair(store.path(), copy.path(), drop).unwrap().is_lossless());
    assert!(receive(&Server::builder().open(copy.path()).unwrap(), "large", 1) == value);
}

#[test]
fn a_message_in_a_cluster_outlasts_its_broker_and_a_lower_limit() {
    let engines = MemoryEngines::new();
    let value = text(limit());
    let log = Cluster::builder("s3://unused", ["unused"])
        .flush_interval(Duration::from_millis(2))
        .max_entry_bytes(limit() + (64 << 10));
    let join = |builder: ServerBuilder, cluster| {
        builder.set("brokerLeaseSeconds", "120").unwrap().with_cluster(cluster).unwrap()
    };

    let server = join(raised(), engines.link().connect_like(log).unwrap());
    put(&mut Client::producer(&server, "prices"), &format!("large={value}"));
    server.shutdown().unwrap();

    assert_compacts_to(&join(Server::builder(), engines.link().connect().unwrap()), &value);
}

#[test]
fn full_size_chunks_and_transactions_are_replicated() {
    let [us, eu] = ["us", "eu"].map(|name| raised().set("clusterName", name).unwrap().in_memory().unwrap());
    replicate(&us, "us", &[("eu", eu.address())]);
    let value = text(limit() + 100);
    let mut producer = Client::producer(&us, "orders");

    for (index, chunk) in (0..).zip(value.as_bytes().chunks(limit())) {
        let mut metadata = Metadata::new("producer", 0, 1);
        metadata.chunk_uuid = Some("uuid");
        metadata.chunks = Some(2);
        metadata.chunk_id = Some(index);
        producer.write(&send_entry(0, &Entry::new(metadata, chunk).encode().unwrap()));
        producer.receipt(0);
    }
    let transaction = producer.begin();
    producer.publish_in(transaction, &value[..limit()]);
    producer.end(transaction, true).unwrap();

    assert!(receive(&eu, "orders", 3) == [&value, &value[..limit()]].concat());
}

#[test]
fn the_shell_publishes_to_a_non_persistent_topic() {
    const TOPIC: &str = "non-persistent://public/default/ticks";
    let server = raised().in_memory().unwrap();
    let mut consumer = Client::consumer(&server, TOPIC, "s");
    // A client's limit includes the metadata.
    let value = text(limit() - 200);
    let input = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&input, &value).unwrap();

    shell(&server, &format!("produce {TOPIC}"), input.reopen().unwrap().into());
    consumer.flow(1);
    assert!(consumer.message().2 == value.as_bytes());
}
