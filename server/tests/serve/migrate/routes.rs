//! The admin routes that the command uses.

use folio_wire::protocol::Command;
use folio_wire::protocol::command::SubscriptionType;
use serde_json::json;

use super::{NAMESPACE, TOPIC, TOPIC_NAME, backlog, get, store};
use crate::client::{Client, ID, change, http, subscribe};
use crate::replication::start;

#[test]
fn an_invalid_request_acknowledges_nothing() {
    let server = start("new");
    change(&server, "PUT", &format!("{TOPIC}/subscription/s"), "");
    store(&server, Some("old"), "abc");
    let ledger = &get(&server, &format!("{TOPIC}/copies?cluster=old"))["runs"][0]["local"]["ledger"];

    for (entry, count, status) in [(0, 4, 409), (i64::MAX, 2, 409), (0, 100_001, 400), (0, -1, 400)] {
        let body = json!([{ "ledger": ledger, "entry": entry, "count": count }]).to_string();
        assert_eq!(http(&server, "POST", &format!("{TOPIC}/subscription/s/acknowledge"), &body).0, status);
    }
    assert_eq!(http(&server, "GET", &format!("{TOPIC}/copies?cluster=old&start=x"), "").0, 400);
    assert_eq!(backlog(&server), "abc");
}

#[test]
fn acknowledging_delivered_entries_resumes_a_consumer_at_its_limit() {
    let server = start("new");
    change(&server, "PUT", &format!("{TOPIC}/subscription/s"), "");
    change(&server, "POST", &format!("{NAMESPACE}/maxUnackedMessagesPerConsumer"), "4");
    store(&server, Some("old"), "abcd");

    let Command::Subscribe(mut request) = subscribe(TOPIC_NAME, "s", ID) else { unreachable!() };
    request.set_subscription_type(SubscriptionType::Shared);
    let mut consumer = Client::connect(server.address());
    consumer.succeed(&Command::Subscribe(request));
    consumer.flow(100);
    let [.., last] = [(); 4].map(|()| consumer.message().0.message_id);
    store(&server, Some("old"), "e");

    let body = json!([{ "ledger": last.ledger, "entry": 1, "count": 3 }]).to_string();
    assert_eq!(http(&server, "POST", &format!("{TOPIC}/subscription/s/acknowledge"), &body).0, 200);
    assert_eq!(consumer.message().2, b"e");
    assert_eq!(backlog(&server), "ae");
}

#[test]
fn a_forced_schema_need_not_be_compatible() {
    let server = start("new");
    for (kind, query, status) in [("STRING", "", 200), ("INT32", "", 409), ("INT32", "?force=true", 200)] {
        let path = format!("schemas/public/default/orders/schema{query}");
        assert_eq!(http(&server, "POST", &path, &json!({ "type": kind }).to_string()).0, status);
    }
}
