//! The limit on the connections of an address, and the choice of Failover consumers.

use folio_test_support::wait_until;
use folio_wire::protocol::Command;
use folio_wire::protocol::command::SubscriptionType;

use super::builder;
use crate::client::{Client, assert_not_allowed, change, connect, frame, subscribe};

#[test]
fn an_address_at_its_limit_can_connect_after_it_closes_a_connection() {
    let server = builder(&[("brokerMaxConnectionsPerIp", "2")]).in_memory().unwrap();
    let [first, mut second] = [(); 2].map(|()| Client::connect(server.address()));
    let refusal = Client::open(server.address()).response();
    assert_not_allowed(&refusal, "Reached the maximum number of connections on address 127.0.0.1");
    second.assert_open();

    drop(first);
    wait_until("a connection is admitted", || {
        let mut client = Client::open(server.address());
        client.write(&frame(&connect(), &[]));
        matches!(client.read(), Some((Command::Connected(_), _)))
    });
}

#[test]
fn consistent_hashing_spreads_first_partitions_over_failover_consumers() {
    for (uses_hashing, expected) in [("false", 0..=0), ("true", 4..=16)] {
        let settings = [
            ("activeConsumerFailoverConsistentHashing", uses_hashing),
            ("activeConsumerFailoverDelayTimeMillis", "0"),
        ];
        let server = builder(&settings).in_memory().unwrap();
        let join = |topic: &str, name: &str| {
            let Command::Subscribe(mut request) = subscribe(topic, "s", 1) else { unreachable!() };
            request.set_subscription_type(SubscriptionType::Failover);
            request.consumer_name = Some(name.to_owned());

            let mut client = Client::connect(server.address());
            client.succeed(&Command::Subscribe(request));
            client
        };

        let mut taken_over = 0;
        for index in 0..20 {
            change(&server, "PUT", &format!("persistent/public/default/t{index}/partitions"), "1");
            let [_first, mut second] = ["a", "b"].map(|name| join(&format!("t{index}-partition-0"), name));
            let Command::ActiveConsumerChange(status) = second.response() else {
                panic!("expected a status")
            };
            taken_over += u32::from(status.is_active());
        }
        assert!(expected.contains(&taken_over), "{uses_hashing}: {taken_over}");
    }
}
