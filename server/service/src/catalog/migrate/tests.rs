use std::sync::Arc;

use folio_broker::ledger::storage::{MemoryStorage, StoreError};
use folio_broker::{Broker, wait};
use serde_json::json;

use super::*;
use crate::catalog::test_store::{Fate, TestStore};
use crate::catalog::{Catalog, Kind};
use crate::names::TopicName;

/// The stores of a single server.
#[derive(Default)]
struct Stores {
    log: Arc<MemoryStorage>,
    metadata: Arc<TestStore>,
}

/// Each kind of record, and the path under which it is stored.
fn records() -> [(Key, &'static str); 5] {
    [
        (Key::new(Kind::Cluster, "eu"), "cluster/eu"),
        (Key::namespace("shop/eu"), "namespace/shop/eu"),
        (Key::new(Kind::Server, "configuration"), "server/configuration"),
        (Key::tenant("shop"), "tenant/shop"),
        (Key::topic(&TopicName::parse("orders").unwrap()), "topic/persistent://public/default/orders"),
    ]
}

impl Stores {
    /// Returns stores with all [`records`] in format 2.
    fn in_format_2() -> Self {
        let stores = Self::default();
        let broker = stores.broker();
        for (_, path) in records() {
            let ledger = wait(broker.ledger_factory().ledger(&format!("folio://{path}"))).unwrap();
            for (field, value) in [("count", "3"), ("new", r#"{"a":[null]}"#), ("text", "{")] {
                wait(ledger.set_property(field, value)).unwrap();
            }
        }
        wait(broker.close()).unwrap();
        stores
    }

    fn broker(&self) -> Broker {
        Broker::builder().threads(1).with_stores(Arc::clone(&self.log), Arc::clone(&self.metadata)).unwrap()
    }

    fn load(&self, is_valid: FieldCheck) -> (Broker, Result<Arc<Catalog>, Error>) {
        let (broker, catalog) = (self.broker(), Arc::new(Catalog::new(None, is_valid)));
        let loaded = wait(catalog.load(&broker));
        (broker, loaded.map(|()| catalog))
    }

    fn start(&self) -> (Broker, Arc<Catalog>) {
        let (broker, catalog) = self.load(|_, _, _| true);
        (broker, catalog.unwrap())
    }
}

#[test]
fn a_crash_before_or_after_the_only_commit_loses_nothing() {
    for (fate, is_applied) in [(Fate::LostRequest, false), (Fate::LostReply, true)] {
        let stores = Stores::in_format_2();
        let before = stores.metadata.contents();
        stores.metadata.fates.lock().push_back(fate);
        let (_, loaded) = stores.load(|_, _, _| true);
        assert!(matches!(loaded, Err(Error::Catalog(LedgerOpenError::Storage(StoreError::Dropped)))));
        let interrupted = stores.metadata.contents();

        let (broker, catalog) = stores.start();
        let migrated = stores.metadata.contents();
        assert_eq!(&interrupted, if is_applied { &migrated } else { &before });
        for (key, path) in records() {
            let value = br#"{"count":3,"new":{"a":[null]},"text":"{"}"#.to_vec();
            assert!(migrated.contains(&(format!("catalog/record/{path}"), value)), "{path}");
            assert_eq!(catalog.get(&key, "new"), Some(json!({ "a": [null] })));
        }
        let markers = wait(broker.ledger_factory().list()).unwrap();
        assert!(markers.len() == 5 && markers.iter().all(|marker| marker.properties.is_empty()));
    }
}

#[test]
fn exactly_the_commits_that_store_records_raise_the_format() {
    let stores = Stores::in_format_2();
    let (_broker, catalog) = stores.start();
    wait(catalog.set(&Key::tenant("new"), "count", 1)).unwrap();

    let mut raised = 0;
    for changes in stores.metadata.commits.lock().iter() {
        let has_record = changes.iter().any(|change| Key::from_metadata_key(&change.key).is_some());
        assert_eq!(changes.contains(&Change::raise_format()), has_record, "{changes:?}");
        raised += usize::from(has_record);
    }
    assert_eq!(raised, 2, "the migration and the change");
}

#[test]
fn one_invalid_record_leaves_the_store_unchanged() {
    let stores = Stores::in_format_2();
    let before = stores.metadata.contents();
    let (_, loaded) = stores.load(|key, _, _| key.kind() != Kind::Tenant);
    assert!(matches!(loaded, Err(Error::DamagedRecord { name, .. }) if name == "folio://tenant/shop"));
    assert_eq!(stores.metadata.contents(), before);
}

#[test]
fn changes_after_the_migration_survive_a_restart_even_without_the_head() {
    let (stores, [(changed, _), (removed, _), ..]) = (Stores::in_format_2(), records());
    let (broker, catalog) = stores.start();
    wait(catalog.set(&changed, "count", 4)).unwrap();
    wait(catalog.remove(&removed)).unwrap();
    wait(catalog.set(&Key::tenant("new"), "count", 1)).unwrap();
    let markers = wait(broker.ledger_factory().names("")).unwrap();
    assert!(markers.contains(&"folio://tenant/new".to_owned()) && !markers.contains(&marker::name(&removed)));
    wait(broker.close()).unwrap();

    for count in [4, 5] {
        let (broker, catalog) = stores.start();
        assert_eq!((catalog.get(&changed, "count"), catalog.record(&removed)), (Some(count), None));
        assert_eq!(catalog.names(Kind::Tenant, ""), ["new", "shop"]);
        wait(catalog.set(&changed, "count", count + 1)).unwrap();
        wait(broker.close()).unwrap();
        stores.metadata.overwrite("catalog/head", None);
    }
}

#[test]
fn a_single_server_reads_nothing_to_refresh_or_lock() {
    let stores = Stores::in_format_2();
    let (_broker, catalog) = stores.start();
    stores.metadata.take_reads();
    wait(catalog.refresh()).unwrap();
    drop(wait(catalog.lock_changes()).unwrap());
    let reads = stores.metadata.take_reads();
    assert!(!reads.iter().any(|key| key.starts_with("catalog/")), "{reads:?}");
}

#[test]
fn the_properties_of_an_open_ledger_are_not_moved() {
    let stores = Stores::in_format_2();
    let broker = stores.broker();
    let _open = wait(broker.ledger_factory().ledger("folio://tenant/shop")).unwrap();
    let loaded = wait(Arc::new(Catalog::new(None, |_, _, _| true)).load(&broker));
    assert!(matches!(loaded, Err(Error::Catalog(LedgerOpenError::AlreadyOpen))));
    assert!(!stores.metadata.contents().iter().any(|(key, _)| key.starts_with("catalog/")));
}
