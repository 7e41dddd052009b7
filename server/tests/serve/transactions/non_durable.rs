//! Acknowledgements in transactions on non-durable subscriptions.

use folio::Server;
use folio_test_support::wait_until;
use folio_wire::message;
use folio_wire::protocol::Command;
use folio_wire::protocol::command::{self, ErrorCode, SubscriptionType};

use super::admin;
use crate::client::{Client, ID, change, frame, http, server, subscribe};

const ORDERS: &str = "persistent/public/default/orders";
const KINDS: [SubscriptionType; 4] = [
    SubscriptionType::Exclusive,
    SubscriptionType::Failover,
    SubscriptionType::Shared,
    SubscriptionType::KeyShared,
];

fn non_durable(server: &Server, kind: SubscriptionType) -> Client {
    let Command::Subscribe(mut request) = subscribe("orders", "live", ID) else { unreachable!() };
    request.durable = Some(false);
    request.subscription_type = kind.into();

    let mut consumer = Client::connect(server.address());
    consumer.succeed(&Command::Subscribe(request));
    consumer
}

/// Returns the payloads of the next `count` messages, separated by spaces. Passes over other commands.
fn receive(consumer: &mut Client, count: usize) -> String {
    consumer.flow(count.try_into().unwrap());
    let mut payloads = Vec::new();
    while payloads.len() < count {
        if let (Command::Message(_), entry) = consumer.read().unwrap() {
            let payload = folio_wire::Entry::parse(&entry).unwrap().payload;
            payloads.push(String::from_utf8(payload.to_vec()).unwrap());
        }
    }
    payloads.join(" ")
}

/// Publishes "a" and "b", and returns a consumer that has received both, and a transaction that holds "a".
fn hold_first(server: &Server, kind: SubscriptionType) -> (Client, u64) {
    let mut producer = Client::producer(server, "orders");
    let first = producer.publish(0, b"a");
    producer.publish(0, b"b");
    let mut consumer = non_durable(server, kind);
    assert_eq!(receive(&mut consumer, 2), "a b");

    let id = producer.begin();
    let other = producer.begin();
    assert_eq!(consumer.hold(id, &first), Ok(()));
    assert_eq!(consumer.hold(other, &first), Err(ErrorCode::TransactionConflict));
    producer.end(other, false).unwrap();
    assert_eq!(holders(server), 1);
    (consumer, id)
}

fn holders(server: &Server) -> u64 {
    let (_, stats) = admin(server, "GET", "pendingAckStats/public/default/orders/live");
    stats["ongoingTxnSize"].as_u64().unwrap()
}

fn end(server: &Server, id: u64, commits: bool) -> Result<(), ErrorCode> {
    Client::connect(server.address()).end(id, commits)
}

fn redeliver_all(consumer: &mut Client) {
    consumer.write(&frame(&Command::Redeliver(message!(command::Redeliver { consumer_id: ID })), &[]));
}

#[test]
fn a_held_message_is_withheld_and_a_commit_acknowledges_it() {
    for kind in KINDS {
        let server = server();
        let (mut consumer, id) = hold_first(&server, kind);
        redeliver_all(&mut consumer);
        assert_eq!(receive(&mut consumer, 1), "b", "{kind:?}");

        end(&server, id, true).unwrap();
        assert_eq!(holders(&server), 0);
        let oldest = http(&server, "GET", &format!("{ORDERS}/subscription/live/position/1"), "");
        assert_eq!(oldest, (200, "b".to_owned()), "{kind:?}");
    }
}

#[test]
fn an_abort_redelivers_the_message() {
    for kind in KINDS {
        let server = server();
        let (mut consumer, id) = hold_first(&server, kind);
        end(&server, id, false).unwrap();
        assert_eq!((holders(&server), receive(&mut consumer, 1).as_str()), (0, "a"), "{kind:?}");
    }
}

#[test]
fn a_hold_outlasts_its_consumer_while_the_subscription_has_another() {
    let server = server();
    let (consumer, id) = hold_first(&server, SubscriptionType::Shared);
    let mut other = non_durable(&server, SubscriptionType::Shared);
    drop(consumer);
    assert_eq!(receive(&mut other, 1), "b");

    end(&server, id, false).unwrap();
    assert_eq!(receive(&mut other, 1), "a");
}

#[test]
fn a_seek_aborts_the_transaction() {
    let server = server();
    let (_consumer, id) = hold_first(&server, SubscriptionType::Shared);
    change(&server, "POST", &format!("{ORDERS}/subscription/live/resetcursor"), r#""earliest""#);

    assert_eq!(end(&server, id, true), Err(ErrorCode::InvalidTransactionStatus));
    assert_eq!(receive(&mut non_durable(&server, SubscriptionType::Shared), 2), "a b");
}

/// The transaction's messages are still delivered, and its commit does not touch a successor with the same name.
#[test]
fn a_transaction_commits_after_the_subscription_has_ended() {
    for cause in ["disconnect", "delete", "unload", "restart"] {
        let store = tempfile::tempdir().unwrap();
        let mut server = Server::builder().open(store.path()).unwrap();
        let (consumer, id) = hold_first(&server, SubscriptionType::Exclusive);
        Client::producer(&server, "orders").publish_in(id, "output");

        match cause {
            "disconnect" => drop(consumer),
            "delete" => change(&server, "DELETE", &format!("{ORDERS}/subscription/live?force=true"), ""),
            "unload" => change(&server, "PUT", &format!("{ORDERS}/unload"), ""),
            _ => {
                drop(consumer);
                server.shutdown().unwrap();
                server = Server::builder().open(store.path()).unwrap();
            }
        }
        wait_until("the subscription has ended", || {
            http(&server, "GET", &format!("{ORDERS}/subscriptions"), "").1 == "[]"
        });

        let mut successor = Client::consumer(&server, "orders", "live");
        assert_eq!((holders(&server), end(&server, id, true)), (0, Ok(())), "{cause}");
        assert_eq!(receive(&mut successor, 3), "a b output", "{cause}");
    }
}
