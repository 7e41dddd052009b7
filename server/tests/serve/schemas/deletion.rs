//! What becomes of the versions that messages name, when schemas and topics are deleted.

use folio_broker::wait;
use folio_test_support::{TempDir, wait_until};
use folio_wire::with_schema_version;

use super::*;
use crate::client::{entry, send_entry, server};

const T: &str = "persistent/public/default/t";

/// Publishes a message that names `version`, and closes its producer.
pub(crate) fn publish(server: &Server, topic: &str, version: u64) {
    let mut producer = Client::producer(server, topic);
    let named = with_schema_version(&entry(0, b"x"), Some(&version.to_be_bytes())).unwrap();
    producer.write(&send_entry(0, &named));
    producer.receipt(0);
    producer.succeed(&Command::CloseProducer(message!(command::CloseProducer { producer_id: ID })));
}

/// Returns the definition that a consumer of `t` gets for a message that names `version`.
pub(crate) fn fetch(server: &Server, version: u64) -> Result<String, ErrorCode> {
    let response = get_schema(server, "t", Some(&version.to_be_bytes()));
    let code = response.error();
    response.schema.map(|schema| String::from_utf8(schema.data).unwrap()).ok_or(code)
}

fn delete(server: &Server, query: &str) -> u16 {
    request(server, "DELETE", &format!("t/schema{query}"), "").0
}

/// Registers a new schema of nearly the maximum size for `t`.
pub(crate) fn register_large(server: &Server, name: usize) -> Result<u64, u16> {
    post(server, "t", &payload("AVRO", &(record(&format!("f{name}?")) + &" ".repeat(999_000))))
}

#[test]
fn a_message_keeps_its_schema_through_a_deletion_and_a_restart() {
    for query in ["", "?force=true"] {
        let data = TempDir::new("serve-schemas-deleted");
        let server = Server::builder().open(data.path()).unwrap();
        assert_eq!(produce(&server, "t", Some(avro("account amount"))), Ok(Some(0)));
        publish(&server, "t", 0);
        assert_eq!(delete(&server, query), 200);
        assert_eq!(produce(&server, "t", Some(avro("amount account"))), Ok(Some(2)));

        let check = |server: &Server| {
            assert_eq!(fetch(server, 0), Ok(record("account amount")));
            assert_eq!(fetch(server, 2), Ok(record("amount account")));
            assert_eq!((request(server, "GET", "t/schema/0", "").0, versions(server, "t")), (404, vec![2]));
        };
        check(&server);
        server.shutdown().unwrap();
        check(&Server::builder().open(data.path()).unwrap());
    }
}

#[test]
fn the_limit_counts_stored_versions_and_not_their_numbers() {
    let server = server();
    for round in 0..1_010 {
        assert_eq!(post(&server, "t", &payload("STRING", "")), Ok(2 * round));
        assert_eq!(delete(&server, if round % 2 == 0 { "" } else { "?force=true" }), 200);
    }

    // Only the last deletion that dropped versions, and the ten rounds after it, are still stored.
    let ledger =
        wait(server.broker().ledger_factory().ledger("folio://schema/persistent://public/default/t"));
    assert_eq!(ledger.unwrap().statistics().entries, 21);
}

#[test]
fn deleted_versions_are_dropped_only_when_no_message_can_name_them() {
    let data = TempDir::new("serve-schemas-dropped");
    let server = Server::builder().open(data.path()).unwrap();
    change(&server, "PUT", &format!("{T}/partitions"), "2");
    assert_eq!(register(&server, "t", "a?"), Ok(0));
    publish(&server, "t-partition-1", 0);
    assert!((0..15).all(|name| register_large(&server, name).is_ok()));

    assert_eq!(delete(&server, "?force=true"), 200);
    assert_eq!((fetch(&server, 0), register_large(&server, 0)), (Ok(record("a?")), Ok(17)));

    // After this deletion, there would be no room for the same schema.
    assert_eq!(delete(&server, ""), 412);

    // A producer may still send a message with a version that it got earlier.
    change(&server, "DELETE", &format!("{T}-partition-1?force=true"), "");
    let producer = Client::producer(&server, "t-partition-0");
    assert_eq!((delete(&server, ""), fetch(&server, 0)), (412, Ok(record("a?"))));

    drop(producer);
    wait_until("the versions are dropped", || delete(&server, "") == 200 && fetch(&server, 0).is_err());
    server.shutdown().unwrap();

    let server = Server::builder().open(data.path()).unwrap();
    assert_eq!((fetch(&server, 0), register_large(&server, 0)), (Err(ErrorCode::IncompatibleSchema), Ok(19)));
}

#[test]
fn schemas_outlive_a_topic_while_one_that_is_named_like_its_partition_remains() {
    let server = server();
    change(&server, "PUT", T, "");
    wait(server.broker().create_topic("t-partition-0")).unwrap();
    assert_eq!(produce(&server, "t-partition-0", Some(avro("a"))), Ok(Some(0)));

    change(&server, "DELETE", T, "");
    assert_eq!(fetch(&server, 0), Ok(record("a")));
    assert_eq!(http(&server, "DELETE", T, "").0, 404);
}
