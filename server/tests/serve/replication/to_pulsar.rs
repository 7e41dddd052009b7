//! Sending to a mock of Pulsar's broker. `ci/migration` runs the real one.

mod chunks;
mod failback;
mod mock;
pub(crate) mod ranges;

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;

use folio::Server;
use folio_test_support::wait_until;
use folio_wire::protocol::Command;
use folio_wire::protocol::command::LookupOutcome;
use folio_wire::{Entry, Properties, with_schema_version};
use serde_json::{Value, json};

use self::mock::{Fault, POSITION, Pulsar, SCHEMA_VERSION, lookup_response};
use super::messages::{encode, publish_entries};
use super::schemas::{register, schema};
use super::{entries, publish, replicate, set_clusters, start, wait_for_error, wait_until_replicated};
use crate::client::{Client, change, http};

const PARTITIONS: &str = "persistent/public/default/orders/partitions";

fn source_of(pulsar: &Pulsar) -> Server {
    let server = start("new");
    replicate(&server, "new", &[("old", pulsar.address)]);
    server
}

/// Like [`source_of`], with further fields of the cluster.
fn source_with(pulsar: &Pulsar, mut cluster: Value) -> Server {
    let server = start("new");
    cluster["brokerServiceUrl"] = format!("pulsar://{}", pulsar.address).into();
    assert_eq!(http(&server, "PUT", "clusters/old", &cluster.to_string()).0, 200);
    set_clusters(&server, r#"["new","old"]"#);
    server
}

/// Starts a source that has all `entries` in its backlog when it connects, so that it sends them in one batch.
fn source_with_backlog(pulsar: &Pulsar, entries: &[Vec<u8>]) -> Server {
    let _unresponsive = pulsar.state();
    let server = source_of(pulsar);
    publish_entries(&server, entries);
    server
}

fn letters(text: &str) -> Vec<Vec<u8>> {
    text.bytes().map(|letter| encode(&[letter], |_| ())).collect()
}

/// Returns one of the three chunks of a message, whose payload is its index.
fn chunk(index: u8) -> Vec<u8> {
    encode(&[b'0' + index], |metadata| {
        metadata.chunk_uuid = Some("uuid");
        metadata.chunks = Some(3);
        metadata.chunk_id = Some(index.into());
    })
}

#[test]
fn copies_follow_the_conventions_of_pulsars_replicator() {
    let pulsar = Pulsar::start();
    let server = source_of(&pulsar);
    let version = register(&server, schema("a"));
    let republished = Properties::from(&[(POSITION, "1:1"), ("colour", "red")]);
    let published = [
        encode(b"b", |metadata| metadata.messages_in_batch = Some(4)),
        encode(b"m", |metadata| metadata.marker_type = Some(99)),
        chunk(0),
        encode(b"r", |metadata| metadata.properties = republished),
        with_schema_version(&encode(b"s", |_| ()), Some(&version)).unwrap(),
    ];
    publish_entries(&server, &published);
    wait_until_replicated(&server, "orders");
    assert_eq!(pulsar.text(), "bm0rs");

    let state = pulsar.state();
    let sends = state.stored.iter().map(|(send, _)| (send.num_messages(), send.marker(), send.is_chunk()));
    assert_eq!(sends.take(3).collect::<Vec<_>>(), [(4, false, false), (1, true, false), (1, false, true)]);

    let copies: Vec<_> =
        state.stored.iter().map(|(_, entry)| Entry::parse(entry).unwrap().metadata).collect();
    assert!(copies.iter().all(|copy| copy.replicated_from == Some("new")));
    assert_eq!(copies[3].properties.get("colour"), Some(&b"red"[..]));
    assert_eq!(copies[4].schema_version(), Some(&SCHEMA_VERSION[..]));

    let [Command::Connect(connect), .., Command::Producer(producer)] = &state.commands[..] else {
        panic!("{:?}", state.commands);
    };
    assert!(connect.features.unwrap().replication_dedup_by_position());
    assert_eq!(producer.producer_name(), "pulsar.repl.new-->old");
}

#[test]
fn a_payload_that_pulsars_consumers_would_discard_stalls_its_topic() {
    const MAX_BYTES: usize = 5 << 20;

    let pulsar = Pulsar::start();
    let server = super::builder("new").set("maxMessageSize", "5246976").unwrap().in_memory().unwrap();
    replicate(&server, "new", &[("old", pulsar.address)]);
    publish_entries(&server, &[encode(&vec![b'a'; MAX_BYTES], |_| ())]);
    wait_until_replicated(&server, "orders");

    // Pulsar itself would accept the frame.
    publish_entries(&server, &[encode(&vec![b'b'; MAX_BYTES + 1], |_| ())]);
    wait_for_error(&server, "orders", "consumers would discard it");
    assert_eq!(pulsar.state().stored.len(), 1);
}

#[test]
fn a_replaced_source_and_a_recreated_topic_lose_nothing_whatever_pulsars_last_position() {
    for ledger in [0, 5 << 60] {
        let pulsar = Pulsar::start();
        pulsar.state().last_position = (ledger, 9);
        let first = source_with_backlog(&pulsar, &letters("abc"));
        wait_until_replicated(&first, "orders");
        first.shutdown().unwrap();

        let second = source_with_backlog(&pulsar, &letters("de"));
        wait_until_replicated(&second, "orders");
        change(&second, "DELETE", "persistent/public/default/orders?force=true", "");
        publish(&second, "orders", "fg");
        wait_until_replicated(&second, "orders");
        assert_eq!(pulsar.text(), "abcdefg");
    }
}

#[test]
fn a_position_that_cannot_be_passed_stalls_the_topic() {
    let pulsar = Pulsar::start();
    pulsar.state().last_position = (i64::MAX, 0);
    let server = source_with_backlog(&pulsar, &letters("ab"));
    wait_for_error(&server, "orders", "as a duplicate");

    pulsar.state().last_position = (0, 0);
    wait_until_replicated(&server, "orders");
    assert_eq!(pulsar.text(), "ab");
}

#[test]
fn sending_resumes_at_the_first_entry_that_is_not_proven_to_be_stored() {
    for (fault, expected) in [
        (Fault::Refuse, "abdcd"),
        (Fault::Ignore, "abdcd"),
        (Fault::Discard, "abdcd"),
        (Fault::Disconnect, "abccd"),
        (Fault::Unload, "abcd"),
    ] {
        let pulsar = Pulsar::start();
        pulsar.state().fault = Some(("c", fault));
        let server = source_with_backlog(&pulsar, &letters("abcd"));
        wait_until_replicated(&server, "orders");
        assert_eq!(pulsar.text(), expected, "{fault:?}");
    }
}

#[test]
fn nothing_overtakes_an_entry_that_a_policy_refuses() {
    // The property makes the first entry larger than the delayed one.
    let first = encode(b"a", |metadata| metadata.properties = Properties::from(&[("p", "q")]));
    let large = encode(b"(a large payload)", |_| ());
    let delayed = encode(b"d", |metadata| metadata.deliver_at_ms = Some(9));

    for (refused, expected) in [(large, "ab(a large payload)yz"), (delayed, "abdyz")] {
        let pulsar = Pulsar::start();
        pulsar.state().max_payload_bytes = Some(1);
        let backlog = [vec![first.clone()], letters("b"), vec![refused], letters("yz")].concat();
        let server = source_with_backlog(&pulsar, &backlog);
        wait_for_error(&server, "orders", "Pulsar refused it: over a limit");
        assert_eq!(pulsar.text(), "ab");

        pulsar.state().max_payload_bytes = None;
        wait_until_replicated(&server, "orders");
        assert_eq!(pulsar.text(), expected);
    }
}

#[test]
fn lookups_follow_redirects_but_not_forever() {
    let entry = Pulsar::start();
    let owner = Pulsar::start();
    entry.state().lookup = Some(lookup_response(LookupOutcome::Redirect, entry.address));
    let server = source_with_backlog(&entry, &letters("ab"));
    wait_for_error(&server, "orders", "redirected more than");

    entry.state().lookup = Some(lookup_response(LookupOutcome::Redirect, owner.address));
    wait_until_replicated(&server, "orders");
    assert_eq!([entry.text(), owner.text()], ["", "ab"]);
    assert!(matches!(&owner.state().commands[1], Command::Lookup(lookup) if lookup.authoritative()));
}

#[test]
fn a_proxy_is_asked_to_relay_to_the_owner() {
    let proxy = Pulsar::start();
    let owner = Pulsar::start();
    let mut response = lookup_response(LookupOutcome::Connect, owner.address);
    response.proxy_through_service_url = Some(true);
    proxy.state().lookup = Some(response);

    wait_until_replicated(&source_with_backlog(&proxy, &letters("ab")), "orders");
    assert_eq!([proxy.text(), owner.text()], ["ab", ""]);
    let target = owner.address.to_string();
    let relays =
        |command: &_| matches!(command, Command::Connect(found) if found.proxy_to_broker_url() == target);
    assert!(proxy.state().commands.iter().any(relays));
}

#[test]
fn a_folio_server_that_pulsars_lookup_names_gets_folios_own_stream() {
    let proxy = Pulsar::start();
    let owner = start("old");
    proxy.state().lookup = Some(lookup_response(LookupOutcome::Connect, owner.address()));

    wait_until_replicated(&source_with_backlog(&proxy, &letters("a")), "orders");
    let copy = entries(&owner, "orders").remove(0);
    assert_eq!(Entry::parse(&copy).unwrap().metadata.properties.get(POSITION), None);
}

#[test]
fn a_challenge_is_answered_with_the_clusters_token() {
    let pulsar = Pulsar::start();
    pulsar.state().challenges = true;
    let server = source_with(&pulsar, json!({ "authenticationParameters": "token:secret" }));
    publish(&server, "orders", "a");

    let has_token = |command: &_| match command {
        Command::AuthResponse(answer) => answer.response.as_ref().unwrap().data() == b"secret",
        _ => false,
    };
    wait_until("the challenge is answered", || pulsar.state().commands.iter().any(has_token));
}

/// Answers one admin request, whose body is a digit unless it is a GET. Returns its method, its target and its body.
fn answer(admin: &TcpListener, respond: impl FnOnce() -> String) -> String {
    admin.set_nonblocking(true).unwrap();
    let mut accepted = None;
    wait_until("a request arrives", || {
        accepted = admin.accept().ok();
        accepted.is_some()
    });
    let (mut socket, _) = accepted.unwrap();
    socket.set_nonblocking(false).unwrap();

    let mut reader = BufReader::new(&socket);
    let head: Vec<_> =
        reader.by_ref().lines().map(Result::unwrap).take_while(|line| !line.is_empty()).collect();
    assert!(head.contains(&"authorization: Bearer secret".to_owned()), "{head:?}");
    let mut body = String::new();
    if !head[0].starts_with("GET") {
        reader.take(1).read_to_string(&mut body).unwrap();
    }

    // A single write succeeds even if the request has timed out.
    let response = format!("HTTP/1.1 {}\r\ncontent-length: 0\r\n\r\n", respond());
    socket.write_all(response.as_bytes()).unwrap();
    head[0].replace("HTTP/1.1", &body)
}

#[test]
fn partitions_are_created_and_grown_through_the_admin_api() {
    let pulsar = Pulsar::start();
    let admin = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", admin.local_addr().unwrap());
    let server = source_with(&pulsar, json!({ "serviceUrl": url, "authenticationParameters": "secret" }));
    let accept = |count| {
        pulsar.state().partitions = Some(count);
        "204 No Content".to_owned()
    };

    change(&server, "PUT", PARTITIONS, "2");
    publish(&server, "orders-partition-1", "a");
    let request = answer(&admin, || "403 Forbidden".to_owned());
    assert_eq!(request, format!("PUT /admin/v2/{PARTITIONS}?createLocalTopicOnly=true 2"));
    wait_for_error(&server, "orders-partition-1", "2 partitions: the admin API answered 403");

    answer(&admin, || format!("307 Temporary Redirect\r\nlocation: {url}/owner"));
    assert_eq!(answer(&admin, || accept(2)), "PUT /owner 2");

    // Messages are replicated even if Pulsar does not describe its log.
    let request = answer(&admin, || "403 Forbidden".to_owned());
    assert!(request.ends_with("/internalStats "), "{request}");
    wait_until_replicated(&server, "orders-partition-1");

    change(&server, "POST", PARTITIONS, "3");
    let mut requests = std::iter::repeat_with(|| answer(&admin, || "403 Forbidden".to_owned()));
    let request = requests.find(|request| !request.starts_with("GET")).unwrap();
    assert_eq!(request, format!("POST /admin/v2/{PARTITIONS}?updateLocalTopicOnly=true 3"));
}

#[test]
fn a_topic_stalls_unless_pulsar_has_its_partition() {
    for (topic, partitions, cause) in [
        ("orders", Some(2), "partitioned there, but not here"),
        ("orders-partition-1", Some(0), "partitioned here, but not there"),
        ("orders-partition-1", Some(1), "no `serviceUrl`"),
        ("orders-partition-1", None, "no `serviceUrl`"),
    ] {
        let pulsar = Pulsar::start();
        pulsar.state().partitions = partitions;
        let server = source_of(&pulsar);
        if topic != "orders" {
            change(&server, "PUT", PARTITIONS, "2");
        }

        Client::producer(&server, topic).publish(0, b"a");
        wait_for_error(&server, topic, cause);
        assert_eq!(pulsar.text(), "");
    }
}

#[test]
fn an_old_pulsar_is_asked_through_its_admin_api_whether_a_topic_exists() {
    let pulsar = Pulsar::start();
    pulsar.state().hides_missing_topics = true;
    let admin = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", admin.local_addr().unwrap());
    let server = source_with(&pulsar, json!({ "serviceUrl": url, "authenticationParameters": "secret" }));

    change(&server, "PUT", PARTITIONS, "1");
    publish(&server, "orders-partition-0", "a");
    for _ in 0..2 {
        let request = answer(&admin, || "404 Not Found".to_owned());
        assert_eq!(request, format!("GET /admin/v2/{PARTITIONS}?checkAllowAutoCreation=false "));
    }
    let request = answer(&admin, || "204 No Content".to_owned());
    assert_eq!(request, format!("PUT /admin/v2/{PARTITIONS}?createLocalTopicOnly=true 1"));

    drop(admin);
    wait_until_replicated(&server, "orders-partition-0");
    assert_eq!(pulsar.text(), "a");
}

#[test]
fn an_old_pulsar_needs_its_admin_api_only_for_missing_partitions() {
    let pulsar = Pulsar::start();
    pulsar.state().hides_missing_topics = true;
    let server = source_of(&pulsar);

    publish(&server, "events", "a");
    wait_until_replicated(&server, "events");

    change(&server, "PUT", PARTITIONS, "1");
    publish(&server, "orders-partition-0", "b");
    wait_for_error(&server, "orders-partition-0", "no `serviceUrl`");
    assert_eq!(pulsar.text(), "a");
}
