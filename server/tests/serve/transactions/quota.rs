//! Transactions that publish more than the backlog quota.

use folio::Server;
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
