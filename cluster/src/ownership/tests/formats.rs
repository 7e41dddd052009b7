//! Pins what brokers of different versions must agree on.

use std::collections::BTreeSet;

use super::super::bundle::Bundle;
use super::super::record::{
    BrokerRecord, Member, OwnerRecord, announce_change, broker_key, encode, owner_key,
};
use crate::kv::{LeaseId, Op};

fn record(address: &str) -> BrokerRecord {
    BrokerRecord {
        address: address.to_owned(),
        cluster_name: "eu".to_owned(),
        lease_seconds: 5,
        can_transfer: false,
    }
}

fn members(addresses: &[&str]) -> Vec<Member> {
    addresses
        .iter()
        .map(|address| Member { lease: LeaseId(1), revision: 1, record: record(address) })
        .collect()
}

fn placement(addresses: &[&str]) -> Vec<String> {
    let members = members(addresses);
    (0..4_096).map(|bundle| Bundle(bundle).preferred(&members).unwrap().record.address.clone()).collect()
}

#[test]
fn keys_and_values_are_stable() {
    assert_eq!(broker_key(LeaseId(0xabc)), "broker/0000000000000abc");
    assert_eq!(owner_key(Bundle(0x1f)), "owner/01f");
    assert!(
        matches!(announce_change(), Op::Put(key, value, None) if key == "owners-changed" && value.is_empty())
    );
    assert_eq!(&*encode(&record("a:1")), b"\x0a\x03a:1\x12\x02eu\x18\x05");
    assert_eq!(
        [false, true].map(|is_moving| encode(&OwnerRecord { is_moving, ..OwnerRecord::default() })),
        [&b""[..], b"\x08\x01"]
    );
    assert_eq!(&*encode(&OwnerRecord { move_to: Some(7), ..OwnerRecord::PINNED }), b"\x10\x01\x18\x07");
}

#[test]
fn hashes_are_stable() {
    let names = ["orders", "orders-partition-0", "orders-partition-1", "shop/eu/é"];
    assert_eq!(names.map(|name| Bundle::of(name).0), [60, 307, 1_761, 3_523]);
    assert_eq!(placement(&["a", "b", "c"])[..16].concat(), "abcacbbacbbcacac");
}

#[test]
fn partitions_and_bundles_are_spread_evenly() {
    let partitions = (0..1_000).map(|index| Bundle::of(&format!("orders-partition-{index}")));
    // Random choices would give about 887.
    assert!(partitions.collect::<BTreeSet<_>>().len() > 850);

    let addresses = ["10.0.0.1:6650", "10.0.0.2:6650", "10.0.0.3:6650", "10.0.0.4:6650"];
    let (before, after) = (placement(&addresses[..3]), placement(&addresses));
    for address in addresses {
        assert!((900..1_150).contains(&after.iter().filter(|owner| *owner == address).count()));
    }
    assert!(before.iter().zip(&after).all(|(before, after)| before == after || after == addresses[3]));
}
