//! Tests that a producer or consumer can neither destroy nor read what belongs to other clients of its topic.

use folio::Server;
use folio_broker::wait;
use folio_test_support::wait_until;
use folio_wire::message;
use folio_wire::protocol::{Command, command};

use super::{connect_as, grant, http_as, secured, token};
use crate::client::{Client, ID, change, subscribe};
use crate::compaction::{compact, compacted, put, values};
use crate::http::Request;
use crate::replication::forwarder::Forwarder;
use crate::replication::{remotes, replicate};

const TOPIC: &str = "persistent/public/default/prices";

/// Starts a server on which each action is granted to the role of its name, and the test helpers are superusers.
fn start() -> Server {
    let server = secured(&[("anonymousUserRole", "root")]).in_memory().unwrap();
    for action in ["produce", "consume", "admin"] {
        grant(&server, action, &[action]);
    }
    server
}

#[test]
fn only_an_administrator_drops_compacted_values() {
    let server = start();
    put(&mut Client::producer(&server, "prices"), "a=1 b=2");
    compact(&server);
    change(&server, "DELETE", &format!("{TOPIC}/truncate"), "");

    for name in ["__compaction", "%5F_compaction", "%255F_compaction?force=true"] {
        assert_eq!(http_as(&server, "consume", "DELETE", &format!("{TOPIC}/subscription/{name}"), "").0, 403);
    }
    assert_eq!(
        http_as(&server, "consume", "POST", "namespaces/public/default/unsubscribe/__compaction", "").0,
        403
    );

    // In the binary protocol, the name is that of an ordinary subscription.
    let mut client = connect_as(&server, "consume");
    client.succeed(&subscribe("prices", "__compaction", ID));
    client.succeed(&Command::Unsubscribe(message!(command::Unsubscribe { consumer_id: ID })));
    client.succeed(&compacted("prices", |_| ()));
    assert_eq!(values(&mut client), ["1", "2"]);

    assert_eq!(http_as(&server, "admin", "DELETE", &format!("{TOPIC}/subscription/__compaction"), "").0, 204);
}

#[test]
fn a_consumer_cannot_move_or_delete_the_cursors_of_compaction_and_replication() {
    let server = start();
    let unreachable = Forwarder::new(None);
    replicate(&server, "standalone", &[("eu", unreachable.address)]);
    let mut producer = Client::producer(&server, "prices");
    put(&mut producer, "a=1");
    compact(&server);
    put(&mut producer, "b=2");

    let topic = wait(server.broker().existing_topic("prices")).unwrap();
    let backlogs =
        || topic.ledger().cursors().into_iter().map(|it| (it.name, it.backlog)).collect::<Vec<_>>();
    let before = backlogs();
    assert_eq!(before.len(), 2, "{before:?}");

    for (name, _) in &before {
        let response = connect_as(&server, "consume").request(&subscribe("prices", name, ID));
        assert!(matches!(response, Command::Error(_)), "{name}");
    }
    for name in before.iter().map(|(name, _)| name.as_str()).chain(["__compaction"]) {
        let path = format!("{TOPIC}/subscription/{name}");
        assert_eq!(http_as(&server, "consume", "DELETE", &path, "").0, 403, "{name}");

        for action in
            ["skip/1", "skip_all", "expireMessages", "expireMessages/1", "resetcursor", "resetcursor/9"]
        {
            let id = r#"{"ledgerId":0,"entryId":1}"#;
            assert_eq!(
                http_as(&server, "consume", "POST", &format!("{path}/{action}"), id).0,
                404,
                "{name} {action}"
            );
        }
    }
    assert_eq!(
        http_as(&server, "consume", "POST", &format!("{TOPIC}/all_subscription/expireMessages/1"), "").0,
        204
    );

    assert_eq!(backlogs(), before);
    assert_eq!(remotes(&server, "prices")[0].backlog, 2);
}

#[test]
fn only_a_role_that_may_consume_sees_a_waiting_key() {
    let server = start();
    change(&server, "PUT", &format!("{TOPIC}/partitions"), "1");

    let Command::Subscribe(mut request) = subscribe("prices-partition-0", "s", ID) else { unreachable!() };
    let hash_ranges = vec![message!(command::HashRange { start: 0, end: 1 })];
    request.subscription_type = command::SubscriptionType::KeyShared.into();
    request.key_shared = Some(message!(command::KeySharedPolicy { is_sticky: true, hash_ranges }));
    let mut consumer = Client::connect(server.address());
    consumer.succeed(&Command::Subscribe(request));
    consumer.flow(10);
    put(&mut Client::producer(&server, "prices-partition-0"), "patient-17=1");

    for path in [
        format!("/admin/v2/{TOPIC}-partition-0/stats?showsKeys=true"),
        format!("/admin/v2/{TOPIC}/partitioned-stats"),
        format!("/console/{TOPIC}"),
    ] {
        let read_as = |role| {
            let request = Request::get(&path).header("Authorization", &format!("Bearer {}", token(role)));
            let response = request.send(server.http_address());
            response.head + &response.body
        };
        wait_until("a consumer sees the key", || read_as("consume").contains("patient-17"));

        let shown = read_as("produce");
        assert!(shown.contains("has key hash") && !shown.contains("patient-17"), "{shown}");
    }
}
