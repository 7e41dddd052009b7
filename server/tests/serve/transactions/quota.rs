//! Transactions that publish more than the backlog quota.

use std::time::Duration;

use folio::Server;
use folio_broker::ledger::{CursorOptions, Properties};
use folio_broker::{BacklogQuotaPolicy, TopicPolicies, wait};
use folio_test_support::wait_until;
use folio_wire::protocol::Command;
use serde_json::json;

use super::send_in;
use crate::client::{Client, ID, change, entry, producer, send, server};

const TOPIC: &str = "persistent/public/default/orders";

/// Sets a quota of 1 MiB, which also makes the topic enforce it.
fn set_quota(server: &Server, policy: &str) {
    let quota = json!({ "limitSize": 1 << 20, "policy": policy });
    change(server, "POST", &format!("{TOPIC}/backlogQuota"), &quota.to_string());
}

fn server_with_quota(policy: &str) -> Server {
    let server = server();
    change(&server, "PUT", &format!("{TOPIC}/subscription/sub"), "");
    set_quota(&server, policy);
    server
}

/// Publishes a message of 100 KB for each of `sequence_ids`.
fn publish(producer: &mut Client, transaction: u64, sequence_ids: std::ops::Range<u64>) {
    for sequence_id in sequence_ids {
        producer.write(&send_in(transaction, sequence_id, &entry(sequence_id, &vec![0; 100_000])));
        producer.receipt(sequence_id);
    }
}

#[test]
fn a_transaction_that_exceeds_the_quota_commits_whole_even_across_an_unload() {
    for policy in ["producer_request_hold", "producer_exception", "consumer_backlog_eviction"] {
        let server = server_with_quota(policy);
        let mut coordinator = Client::connect(server.address());
        let id = coordinator.begin();
        publish(&mut Client::producer(&server, "orders"), id, 0..20);
        change(&server, "PUT", &format!("{TOPIC}/unload"), "");
        publish(&mut Client::producer(&server, "orders"), id, 20..40);
        assert_eq!(coordinator.end(id, true), Ok(()));

        set_quota(&server, policy);
        let mut consumer = Client::consumer(&server, "orders", "sub");
        consumer.flow(40);
        for sequence_id in 0..40 {
            assert_eq!(consumer.message().1, sequence_id, "{policy}");
        }
    }
}

#[test]
fn committed_messages_count_although_another_transaction_is_open() {
    let server = server_with_quota("producer_exception");
    let mut client = Client::producer(&server, "orders");
    let [first, second] = [client.begin(), client.begin()];
    publish(&mut client, first, 0..20);
    publish(&mut client, second, 20..21);
    assert_eq!(client.end(first, true), Ok(()));

    let response = Client::connect(server.address()).request(&producer("orders", ID));
    assert!(matches!(&response, Command::Error(error) if error.message.contains("quota")), "{response:?}");
}

#[test]
fn an_open_transaction_exempts_at_most_256_mib() {
    let server = server_with_quota("producer_exception");
    let mut client = Client::producer(&server, "orders");
    let id = client.begin();
    publish(&mut client, id, 0..1);

    let message = send(0, &vec![0; 4 << 20]);
    let is_stored = |_: &u32| {
        client.write(&message);
        matches!(client.response(), Command::SendReceipt(_))
    };
    let stored = (0..70).take_while(is_stored).count();
    assert!((63..=66).contains(&stored), "{stored}");
}

#[test]
fn withheld_messages_do_not_count_towards_the_age_quota() {
    let route = format!("{TOPIC}/backlogQuota?backlogQuotaType=message_age");
    for policy in ["producer_exception", "consumer_backlog_eviction"] {
        let server = server_with_quota(policy);
        let mut client = Client::producer(&server, "orders");
        let id = client.begin();

        // The messages have a publish time in 1970.
        publish(&mut client, id, 0..1);
        change(&server, "POST", &route, &json!({ "limitTime": 3_600, "policy": policy }).to_string());
        publish(&mut client, id, 1..2);
        assert_eq!(client.end(id, true), Ok(()));

        // Changing the quota starts a check.
        change(&server, "POST", &route, &json!({ "limitTime": 1_800, "policy": policy }).to_string());
        client.assert_open();

        let mut consumer = Client::consumer(&server, "orders", "sub");
        consumer.flow(2);
        assert_eq!([(); 2].map(|()| consumer.message().1), [0, 1], "{policy}");
    }
}

#[test]
fn the_stored_form_of_the_age_quota_is_stable() {
    let server = server();
    let broker = server.broker();
    let topic = wait(broker.create_topic("orders")).unwrap();

    for (action, text) in [
        (BacklogQuotaPolicy::HoldProducers, "age_quota=2000,hold"),
        (BacklogQuotaPolicy::RefuseProducers, "age_quota=2000,refuse"),
        (BacklogQuotaPolicy::DropOldest, "age_quota=2000,drop"),
    ] {
        let policies = TopicPolicies::new().backlog_age_quota(Duration::from_secs(2), action);
        wait(broker.set_policies("orders", policies)).unwrap();
        assert_eq!(topic.ledger().properties()["folio.policies"], text);
    }
}

#[test]
fn a_stored_age_quota_evicts_up_to_the_first_recent_stored_release() {
    let server = server();
    change(&server, "PUT", &format!("{TOPIC}/subscription/sub"), "");
    let mut client = Client::producer(&server, "orders");
    let ids = [0, 1, 2, 3, 4].map(|sequence_id| client.publish(sequence_id, b"from 1970"));

    // Entry 1 was released in 1970, and entry 3 in 2100.
    let releases = format!("1000,{},1 4102444799000,0,2", ids[0].ledger);
    let stored = [("folio.kind", "transactions"), ("writers", ""), ("releases", &releases)];
    let properties = Properties::from(stored.map(|(name, value)| (name.to_owned(), value.to_owned())));
    let options = CursorOptions { properties, ..CursorOptions::default() };

    let topic = wait(server.broker().existing_topic("orders")).unwrap();
    let ledger = topic.ledger();
    wait(ledger.open_cursor("folio.transactions.main", options, || ())).unwrap();
    wait(ledger.set_property("folio.policies", "age_quota=2000,drop")).unwrap();
    change(&server, "PUT", &format!("{TOPIC}/unload"), "");

    let topic = wait(server.broker().existing_topic("orders")).unwrap();
    let backlog = || topic.ledger().cursors().iter().find(|cursor| cursor.name == "sub").unwrap().backlog;
    wait_until("messages are evicted", || backlog() < 5);
    assert_eq!(backlog(), 2);
}
