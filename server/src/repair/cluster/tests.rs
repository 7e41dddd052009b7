#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

use folio_cluster::test_util::MemoryEngines;
use folio_ledger::storage::{Change, Expected, MetadataStore, Versioned};
use folio_wire::{Entry, Metadata, with_schema_version};
use serde_json::{Value, json};

use super::*;

const HEAD: &str = "catalog/head";
const NAMESPACE: &str = "catalog/record/namespace/shop/eu";
const TENANT: &str = "catalog/record/tenant/shop";
const TOPIC: &str = "catalog/record/topic/persistent://public/default/orders";
/// The last topic is only named like a partition, so a repair must not give it a partitioned topic.
const TOPICS: [&str; 3] = ["orders-partition-2", "other", "shop/eu/carts-partition-1"];

/// Returns a cluster with an intact catalogue. Each of [`TOPICS`] has one entry that no cursor needs.
fn intact_cluster() -> Cluster {
    let cluster = MemoryEngines::new().link().connect().unwrap();

    let factory = trimming_factory(&cluster);
    for name in TOPICS {
        let ledger = wait(factory.ledger(name)).unwrap();
        ledger.set_retention(None, None);
        wait(ledger.append_future("entry".into())).unwrap();
    }
    wait(factory.close()).unwrap();

    write(&cluster, HEAD, Some(r#"{"format":1,"sequence":2,"recent":[]}"#));
    write(&cluster, TENANT, Some(r#"{"adminRoles":["admin"],"unknown":1}"#));
    write(&cluster, TOPIC, Some(r#"{"partitions":4}"#));
    cluster
}

fn trimming_factory(cluster: &Cluster) -> LedgerFactory {
    LedgerFactory::builder().threads(1).with_stores(cluster.log(), cluster.metadata()).unwrap()
}

fn write(cluster: &Cluster, key: &str, value: Option<&str>) {
    let value = value.map(|text| text.to_owned().into());
    let change = Change { key: key.to_owned(), expected: Expected::Any, value };
    wait(ask(|done| cluster.metadata().commit(vec![change], done))).unwrap();
}

fn read(cluster: &Cluster, key: &str) -> Option<Versioned> {
    wait(ask(|done| cluster.metadata().get(key, done))).unwrap()
}

fn can_load_catalog(cluster: &Cluster) -> bool {
    with_catalog(cluster, |_| Ok(())).is_ok()
}

fn repaired(cluster: &Cluster) -> Result<RepairReport, Error> {
    let mut report = RepairReport::default();
    repair_topics(cluster, &mut report)?;
    Ok(report)
}

/// Returns the topics that keep their entry even when they are truncated.
fn protected_topics(cluster: &Cluster) -> Vec<&'static str> {
    let factory = trimming_factory(cluster);
    let mut protected = Vec::new();
    for name in TOPICS {
        let ledger = wait(factory.ledger(name)).unwrap();
        wait(ledger.truncate()).unwrap();
        if ledger.ledger_sizes().iter().any(|&(_, entries, _)| entries > 0) {
            protected.push(name);
        }
    }

    wait(factory.close()).unwrap();
    protected
}

#[test]
fn damaged_record_is_replaced_and_only_its_topics_are_held() {
    let no_schemas = Some(r#"{"isAllowAutoUpdateSchema":false}"#);
    for (key, damaged, replacement, held) in [
        (TOPIC, r#"{"partitions":"4"}"#, Some(r#"{"partitions":3}"#), vec!["orders-partition-2"]),
        (NAMESPACE, r#"{"permissions":[]}"#, no_schemas, vec!["shop/eu/carts-partition-1"]),
        (NAMESPACE, "{", no_schemas, vec!["shop/eu/carts-partition-1"]),
        ("catalog/record/tenant/bank", r#"{"adminRoles":7}"#, None, vec![]),
    ] {
        let cluster = intact_cluster();
        let intact = read(&cluster, TENANT);
        write(&cluster, key, Some(damaged));
        assert!(!can_load_catalog(&cluster), "{damaged}");

        let report = repaired(&cluster).unwrap();
        let name = key.splitn(4, '/').last().unwrap();
        assert!(matches!(&report.other_losses[..], [loss] if loss.contains(name)), "{report}");
        assert_eq!(report.held, held);

        assert!(can_load_catalog(&cluster));
        assert_eq!(read(&cluster, key).map(|stored| stored.value), replacement.map(Into::into));
        assert_eq!(read(&cluster, TENANT), intact);

        assert!(repaired(&cluster).unwrap().is_lossless(), "a repetition finds no damage");
        assert_eq!(protected_topics(&cluster), held);
    }
}

#[test]
fn damaged_record_gets_its_partition_count_although_etcd_is_also_outdated() {
    let cluster = intact_cluster();
    write(&cluster, TOPIC, Some("{"));
    wait(folio_ledger::relist(cluster.log(), cluster.metadata(), [].into(), true)).unwrap();

    repaired(&cluster).unwrap();
    assert_eq!(read(&cluster, TOPIC).unwrap().value, r#"{"partitions":3}"#);
}

#[test]
fn damaged_or_missing_head_is_replaced_without_a_loss() {
    let cluster = intact_cluster();
    let intact = read(&cluster, TOPIC);

    for head in [None, Some("{"), Some(r#"{"format":1,"sequence":"2","recent":[]}"#)] {
        write(&cluster, HEAD, head);
        assert!(!can_load_catalog(&cluster), "{head:?}");

        let report = repaired(&cluster).unwrap();
        assert!(report.is_lossless() && report.held.is_empty(), "{report}");
        assert!(can_load_catalog(&cluster));
        assert_eq!(read(&cluster, TOPIC), intact);
    }
}

#[test]
fn catalog_of_a_later_format_is_left_unchanged() {
    let cluster = intact_cluster();
    write(&cluster, HEAD, Some(r#"{"format":2}"#));
    write(&cluster, TOPIC, Some(r#"{"partitions":[4]}"#));
    let before = [HEAD, TOPIC].map(|key| read(&cluster, key));

    let error = repaired(&cluster).unwrap_err();
    assert!(error.to_string().contains("upgrade Folio"), "{error}");
    assert_eq!([HEAD, TOPIC].map(|key| read(&cluster, key)), before);
}

#[test]
fn a_held_topic_gets_a_partitioned_one_only_if_it_is_newer_than_etcd() {
    for is_new in [false, true] {
        let cluster = intact_cluster();
        wait(folio_ledger::relist(cluster.log(), cluster.metadata(), [].into(), true)).unwrap();

        let mut report = RepairReport::default();
        report.rebuilt.extend(is_new.then(|| TOPICS[2].to_owned()));
        repair_topics(&cluster, &mut report).unwrap();

        assert_eq!(read(&cluster, "catalog/record/topic/persistent://shop/eu/carts").is_some(), is_new);
        assert_eq!(report.is_lossless(), !is_new, "{report}");
    }
}

#[test]
fn a_release_reserves_the_schema_numbers_that_restored_messages_name() {
    const SCHEMAS: &str = "schema/head/persistent://public/default/orders";

    for (uploaded, expected) in [(vec![], vec![1, 1, 1]), (vec![2], vec![2, 1, 1]), (vec![2; 4], vec![2; 4])]
    {
        let cluster = intact_cluster();
        let factory = trimming_factory(&cluster);
        let ledger = wait(factory.ledger(TOPICS[0])).unwrap();
        ledger.set_retention(None, None);
        let entry = Entry::new(Metadata::new("producer", 0, 1), b"value").encode().unwrap();
        for version in [2, 0, i64::MAX] {
            let named = with_schema_version(&entry, Some(&version.to_be_bytes())).unwrap();
            wait(ledger.append_future(named.into())).unwrap();
        }
        wait(factory.close()).unwrap();
        wait(folio_ledger::relist(cluster.log(), cluster.metadata(), [].into(), true)).unwrap();

        let report = repaired(&cluster).unwrap();
        assert!(report.to_string().contains("LOST: the schema versions 0 to 2"), "{report}");

        let stored_head =
            || -> Value { serde_json::from_slice(&read(&cluster, SCHEMAS).unwrap().value).unwrap() };
        let mut head = stored_head();
        assert_eq!((&head["chunks"], &head["reserved"]), (&json!([]), &json!(3)));

        head["chunks"] = json!(uploaded);
        write(&cluster, SCHEMAS, Some(&head.to_string()));
        with_factory(&cluster, |factory| release::release_selected(factory, &mut |_| true)).unwrap();
        assert_eq!(stored_head()["chunks"], json!(expected));
    }
}
