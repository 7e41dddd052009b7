//! The receipts of acknowledgements that cannot be stored.

use folio_wire::protocol::command::ErrorCode;
use folio_wire::protocol::command::SubscriptionType::Shared;

use super::peer::values;
use super::{java, publish};
use crate::cluster::Brokers;

#[test]
fn receipt_reports_an_error_until_the_acknowledgement_is_stored() {
    let brokers = Brokers::start(1);
    let mut consumer = java(brokers.server(0), "only", Shared);
    publish(brokers.server(0), &["first", "second"]);
    let first = consumer.receive(1);

    brokers.link(0).set_etcd_reachable(false);
    assert_eq!(consumer.try_ack(None, &first, false), Err(ErrorCode::ServiceNotReady));

    // The repetition changes nothing in memory, but must still wait for a write.
    assert_eq!(consumer.try_ack(None, &first, false), Err(ErrorCode::ServiceNotReady));
    brokers.link(0).set_etcd_reachable(true);
    consumer.ack(&first);
    assert_eq!(values(&consumer.receive(1)), "second");
}
