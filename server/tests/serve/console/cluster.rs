//! The console on the brokers of a cluster.

use super::{ORDERS, page, send};
use crate::client::change;
use crate::cluster::Brokers;

#[test]
fn any_broker_browses_all_partitions_and_the_owner_serves_a_summary() {
    let brokers = Brokers::start(2);
    let server = brokers.server(0);
    folio_test_support::wait_until("the brokers know each other", || {
        brokers.running().all(|(_, server)| page(server, "/").body.contains("Live brokers: 2."))
    });
    change(server, "PUT", "persistent/public/default/orders/partitions", "24");
    let partitions: Vec<_> = (0..24).map(|index| format!("orders-partition-{index}")).collect();
    change(server, "PUT", "persistent/public/default/orders/subscription/billing", "");
    for name in &partitions {
        brokers.producer(name).publish(0, name.as_bytes());
    }
    assert_eq!(page(server, &format!("{ORDERS}/messages?from=oldest")).payloads(), partitions);
    page(server, ORDERS).assert_has(&["Backlog <b>24</b>"]);

    let remote = partitions.iter().find(|name| brokers.owner(name) == 1).unwrap();
    let path = format!("/console/persistent/public/default/{remote}");
    assert_eq!(page(server, &format!("{path}/messages")).payloads(), [remote.as_str()]);
    let location = format!("location: http://{}{path}\r\n", brokers.server(1).http_address());
    assert!(send(server.http_address(), "GET", &path, "").head.contains(&location));
}
