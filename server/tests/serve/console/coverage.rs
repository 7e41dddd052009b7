//! A page says what it leaves out.

use folio_wire::Metadata;

use super::messages::{browse, store};
use crate::client::{Client, change, http, server};

#[test]
fn search_from_an_id_names_what_it_leaves_out_and_links_to_the_rest() {
    let server = server();
    change(&server, "PUT", "persistent/public/default/orders/partitions", "2");
    Client::producer(&server, "orders-partition-0").publish(0, b"wanted");
    let id = Client::producer(&server, "orders-partition-1").publish(0, b"other");

    let narrowed = browse(&server, &format!("?from=id&at={}:{}:1&text=wanted", id.ledger, id.entry));
    narrowed.assert_has(&[
        "Only partition 1 is searched. Messages before this ID are not searched.",
        "Partition 1 retains no newer messages that match.",
    ]);
    let link = narrowed.all("are not searched. <a href=\"", "\"").remove(0);
    assert_eq!(browse(&server, &link).payloads(), ["wanted"]);
}

#[test]
fn search_counts_the_messages_that_it_cannot_read_in_full() {
    let server = server();
    let mut producer = Client::producer(&server, "orders");
    for (chunk, payload) in [(0, b"wan"), (1, b"ted")] {
        let mut metadata = Metadata::new("p", 0, 1);
        metadata.chunks = Some(2);
        metadata.chunk_id = Some(chunk);
        store(&mut producer, &metadata, payload);
    }

    browse(&server, "?text=wanted").assert_has(&["Found 0 in 2", "not searched in full: 2."]);
    assert!(!browse(&server, "?key=wanted").body.contains("not searched in full"));
}

#[test]
fn search_of_a_compacted_topic_says_that_it_covers_only_the_log() {
    let server = server();
    Client::producer(&server, "orders").publish(0, b"value");
    assert!(!browse(&server, "?key=k").body.contains("Compacted values"));

    let compaction = "persistent/public/default/orders/compaction";
    change(&server, "PUT", compaction, "");
    folio_test_support::wait_until("the topic is compacted", || {
        http(&server, "GET", compaction, "").1.contains("SUCCESS")
    });
    browse(&server, "?key=k").assert_has(&["Compacted values are searched only"]);
}
