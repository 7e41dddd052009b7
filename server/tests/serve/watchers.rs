//! Tests topic watchers.

use folio::Server;
use folio_wire::message;
use folio_wire::protocol::Command;
use folio_wire::protocol::command::{self, ErrorCode};

use crate::client::{Client, ID, assert_not_allowed, change, server, server_with};
use crate::cluster::Brokers;
use crate::security::{connect_as, http_as, secured};

const PREFIX: &str = "persistent://public/default/";

fn request(watcher_id: u64, pattern: &str, known: Option<&str>) -> Command {
    Command::WatchTopics(message!(command::WatchTopics {
        watcher_id,
        namespace: "public/default".to_owned(),
        pattern: format!("{PREFIX}{pattern}"),
        topics_hash: known.map(str::to_owned),
    }))
}

fn local(names: &[String]) -> Vec<&str> {
    names.iter().map(|name| name.strip_prefix(PREFIX).unwrap()).collect()
}

/// Creates a watcher, and returns its connection and its first response.
#[track_caller]
pub(crate) fn watch(
    server: &Server,
    pattern: &str,
    known: Option<&str>,
) -> (Client, command::WatchTopicsSuccess) {
    let mut client = Client::connect(server.address());
    match client.request(&request(ID, pattern, known)) {
        Command::WatchTopicsSuccess(success) => (client, success),
        other => panic!("{other:?}"),
    }
}

/// Asserts that the next updates list these changes. `+` marks a created topic, and `-` a deleted one.
#[track_caller]
pub(crate) fn expect(watcher: &mut Client, expected: &[&str]) {
    let mut changes = Vec::new();
    while changes.len() < expected.len() {
        let Command::WatchTopicsUpdate(update) = watcher.response() else { panic!("expected an update") };
        changes.extend(local(&update.deleted).iter().map(|name| format!("-{name}")));
        changes.extend(local(&update.created).iter().map(|name| format!("+{name}")));
    }
    assert_eq!(changes, expected);
}

/// Subscribes at the latest message, as a pattern consumer does.
pub(crate) fn subscribe(topic: &str, subscription: &str) -> Command {
    Command::Subscribe(message!(command::Subscribe {
        topic: topic.to_owned(),
        subscription: subscription.to_owned(),
        consumer_id: ID,
        force_topic_creation: Some(false),
    }))
}

pub(crate) fn pattern_consumer(server: &Server, topic: &str, subscription: &str) -> Client {
    let mut consumer = Client::connect(server.address());
    consumer.succeed(&subscribe(topic, subscription));
    consumer.flow(10);
    consumer
}

#[test]
fn watcher_reports_each_way_to_create_and_delete_a_topic() {
    let server = server();
    let admin = |method, path: &str, body| {
        change(&server, method, &format!("persistent/public/default/{path}"), body);
    };
    admin("PUT", "in-old", "");
    let (mut watcher, success) = watch(&server, "in-[a-z]+", None);
    assert_eq!(local(&success.topics), ["in-old"]);
    for topic in ["out", "non-persistent://public/default/in-memory", "a/b/in-other", "in-old", "in-a"] {
        Client::producer(&server, topic);
    }
    expect(&mut watcher, &["+in-a"]);
    Client::consumer(&server, "in-b", "s");
    expect(&mut watcher, &["+in-b"]);
    admin("PUT", "in-c", "");
    expect(&mut watcher, &["+in-c"]);
    admin("PUT", "in-d/subscription/s", "");
    expect(&mut watcher, &["+in-d"]);
    admin("PUT", "in-p/partitions", "2");
    expect(&mut watcher, &["+in-p-partition-0", "+in-p-partition-1"]);
    admin("POST", "in-p/partitions", "3");
    expect(&mut watcher, &["+in-p-partition-2"]);
    admin("PUT", "in-c/unload", "");
    admin("DELETE", "in-p-partition-2", "");
    admin("DELETE", "in-c", "");
    expect(&mut watcher, &["-in-c"]);
    admin("PUT", "in-c", "");
    expect(&mut watcher, &["+in-c"]);
    admin("DELETE", "in-p/partitions", "");
    expect(&mut watcher, &["-in-p-partition-0", "-in-p-partition-1", "-in-p-partition-2"]);
    admin("PUT", "in-q/partitions", "1");
    expect(&mut watcher, &["+in-q-partition-0"]);
    change(&server, "DELETE", "namespaces/public/default?force=true", "");
    expect(&mut watcher, &["-in-a", "-in-b", "-in-c", "-in-d", "-in-old", "-in-q-partition-0"]);
}

#[test]
fn every_pattern_subscription_of_a_reported_topic_starts_at_the_first_message() {
    let server = server();
    let (mut watcher, _) = watch(&server, ".*", None);
    let mut producer = Client::producer(&server, "orders");
    producer.publish(0, b"first");
    expect(&mut watcher, &["+orders"]);
    let [mut polling, mut watching] =
        ["polling", "watching"].map(|name| pattern_consumer(&server, "orders", name));
    let mut ordinary = Client::connect(server.address());
    ordinary.succeed(&Command::Subscribe(message!(command::Subscribe {
        topic: "orders".to_owned(),
        subscription: "ordinary".to_owned(),
        consumer_id: ID,
    })));
    ordinary.flow(10);
    producer.publish(1, b"second");
    assert_eq!([polling.message().1, watching.message().1, ordinary.message().1], [0, 0, 1]);
}

#[test]
fn connection_with_too_many_unwritten_updates_is_closed() {
    let server = server();
    let mut client = Client::connect(server.address());
    for watcher_id in 0..200 {
        assert!(matches!(client.request(&request(watcher_id, ".*", None)), Command::WatchTopicsSuccess(_)));
    }
    let (mut other, _) = watch(&server, ".*", None);
    // The updates for `client` have about 88 MB.
    change(&server, "PUT", &format!("persistent/public/default/{}/partitions", "x".repeat(400)), "1000");
    assert!(matches!(other.response(), Command::WatchTopicsUpdate(update) if update.created.len() == 1_000));
    let bytes = client.read_until_closed();
    assert!(bytes < 40 << 20, "{bytes} bytes were sent");
    other.assert_open();
}

#[test]
fn topic_created_between_the_listing_and_the_watcher_starts_at_its_first_message() {
    let server = server();
    let mut old = Client::producer(&server, "old");
    old.publish(0, b"first");
    let known = watch(&server, ".*", None).1.topics_hash;
    Client::producer(&server, "new").publish(0, b"first");
    let (_watcher, success) = watch(&server, ".*", Some(&known));
    assert_eq!(local(&success.topics), ["new", "old"]);
    assert_eq!(pattern_consumer(&server, "new", "s").message().1, 0);
    let mut consumer = pattern_consumer(&server, "old", "s");
    old.publish(1, b"second");
    assert_eq!(consumer.message().1, 1);
}

#[test]
fn topic_created_by_the_embedding_program_is_found_by_the_next_listing() {
    let server = server();
    let (mut watcher, _) = watch(&server, ".*", None);
    folio_broker::wait(server.broker().create_topic("embedded")).unwrap();
    watch(&server, "other", None);
    expect(&mut watcher, &["+embedded"]);
}

#[test]
fn changes_on_another_broker_are_reported() {
    let brokers = Brokers::start(2);
    let topic = brokers.topic_on(1, "orders");
    let (mut watcher, _) = watch(brokers.server(0), ".*", None);
    brokers.producer(&topic).publish(0, b"first");
    expect(&mut watcher, &[&format!("+{topic}")]);
    let mut consumer = brokers.attach(&topic, &subscribe(&topic, "s"));
    consumer.flow(1);
    assert_eq!(consumer.message().1, 0);
    let path = format!("persistent/public/default/{topic}?force=true");
    change(brokers.server(brokers.owner(&topic)), "DELETE", &path, "");
    expect(&mut watcher, &[&format!("-{topic}")]);
    change(brokers.server(1), "PUT", "persistent/public/default/parts/partitions", "1");
    expect(&mut watcher, &["+parts-partition-0"]);
}

#[test]
fn watcher_needs_a_permission_and_loses_its_connection_with_it() {
    let server = secured(&[]).in_memory().unwrap();
    let mut client = connect_as(&server, "app");
    let response = client.request(&request(ID, ".*", None));
    assert!(matches!(&response, Command::Error(error) if error.error() == ErrorCode::Authorization));
    let path = "namespaces/public/default/permissions/app";
    assert_eq!(http_as(&server, "root", "POST", path, r#"["consume"]"#).0, 204);
    assert!(matches!(client.request(&request(ID, ".*", None)), Command::WatchTopicsSuccess(_)));
    assert_eq!(http_as(&server, "root", "DELETE", path, "").0, 204);
    client.assert_closed();
}

#[test]
fn watchers_are_limited_and_closing_one_frees_its_place() {
    let server = server();
    let mut client = Client::connect(server.address());
    assert_not_allowed(&client.request(&request(0, "(?!x).*", None)), "look-around");
    for watcher_id in 0..1_000 {
        assert!(matches!(client.request(&request(watcher_id, "x", None)), Command::WatchTopicsSuccess(_)));
    }
    assert_not_allowed(&client.request(&request(1_000, "x", None)), "limit of 1000 watchers");
    client.succeed(&Command::CloseWatcher(message!(command::CloseWatcher { watcher_id: 7 })));
    assert!(matches!(client.request(&request(1_000, "x", None)), Command::WatchTopicsSuccess(_)));
}

#[test]
fn updates_and_listings_respect_the_frame_size() {
    let server = server_with(|limits| limits.max_message_bytes = 1_024);
    let (mut watcher, _) = watch(&server, ".*", None);
    change(&server, "PUT", "persistent/public/default/parts/partitions", "500");
    let mut count = 0;
    while count < 500 {
        let Command::WatchTopicsUpdate(update) = watcher.response() else { panic!("expected an update") };
        assert!(update.created.concat().len() < 10 << 10);
        count += update.created.len();
    }
    assert_not_allowed(&watcher.request(&request(2, ".*", None)), "frame size");
}

#[test]
fn partition_that_is_still_being_added_is_not_listed() {
    let server = server();
    change(&server, "PUT", "persistent/public/default/parts/partitions", "1");
    folio_broker::wait(server.broker().create_topic("parts-partition-1")).unwrap();
    let (mut watcher, success) = watch(&server, ".*", None);
    let listing = Command::GetTopics(message!(command::GetTopics { namespace: "public/default".to_owned() }));
    let Command::GetTopicsResponse(listed) = watcher.request(&listing) else { panic!("expected a listing") };
    assert_eq!([local(&success.topics), local(&listed.topics)], [["parts-partition-0"]; 2]);
    change(&server, "POST", "persistent/public/default/parts/partitions", "2");
    expect(&mut watcher, &["+parts-partition-1"]);
}
