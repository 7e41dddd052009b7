use std::time::Duration;

use folio_broker::ledger::storage::Done;
use folio_broker::{Broker, wait};
use folio_cluster::Lock;
use folio_cluster::test_util::MemoryEngines;
use folio_test_support::HANG_TIMEOUT;
use folio_wire::protocol::command::ErrorCode;
use serde_json::json;

use super::*;
use crate::catalog::Kind;
use crate::catalog::lock::ClusterLock;
use crate::catalog::test_store::{Fate, TestStore};

/// One broker's copy of the catalogue.
#[derive(Clone)]
struct Replica {
    store: Arc<TestStore>,
    catalog: Arc<Catalog>,
}

fn catalog_on(store: impl MetadataStore, lock: Lock) -> Arc<Catalog> {
    let is_valid: FieldCheck =
        |_, field, value| !["permissions", "adminRoles"].contains(&field) || value.is_object();
    let shared = Arc::new(Shared::new(store, is_valid)).into();
    Arc::new(Catalog { shared, cluster_lock: Some(ClusterLock::new(lock)), ..Catalog::new(None, is_valid) })
}

fn unused_lock() -> Lock {
    MemoryEngines::new().link().connect().unwrap().lock("unused")
}

impl Replica {
    fn on(store: Arc<TestStore>) -> Self {
        let catalog = catalog_on(Arc::clone(&store), unused_lock());
        wait(catalog.load(&Broker::in_memory().unwrap())).unwrap();
        Self { store, catalog }
    }

    fn pair() -> [Self; 2] {
        let first = Self::on(Arc::default());
        [Self::on(first.store.sibling()), first]
    }

    fn shared(&self) -> &Arc<Shared> {
        self.catalog.shared.get().unwrap()
    }

    fn lock(&self) -> &ClusterLock {
        self.catalog.cluster_lock.as_ref().unwrap()
    }

    fn update(&self, key: &Key, change: impl FnOnce(&mut Record) + Clone + Sync) -> Result<(), Refusal> {
        wait(self.shared().update(&self.catalog, key, &|record| change.clone()(record)))
    }

    /// Adds 1 to the field `count` of a tenant.
    fn increment(&self, tenant: &str) -> Result<(), Refusal> {
        self.update(&Key::tenant(tenant), |record| record.set("count", record.get("count").unwrap_or(0) + 1))
    }

    fn count(&self, tenant: &str) -> Option<u32> {
        self.catalog.get(&Key::tenant(tenant), "count")
    }

    /// Refreshes the copy, and returns what that has read.
    fn refresh(&self) -> Vec<String> {
        self.store.take_reads();
        wait(self.catalog.refresh()).unwrap();
        self.store.take_reads()
    }
}

#[test]
fn stored_form_is_stable() {
    let [a, _] = Replica::pair();
    a.increment("shop").unwrap();
    let [(head_key, head), record] = a.store.contents().try_into().unwrap();
    assert_eq!(record, ("catalog/record/tenant/shop".to_owned(), br#"{"count":1}"#.to_vec()));
    let head: Value = serde_json::from_slice(&head).unwrap();
    let recent = json!([{ "record": "tenant/shop", "id": head["recent"][0]["id"].as_u64().unwrap() }]);
    assert_eq!((&*head_key, head), ("catalog/head", json!({ "format": 1, "sequence": 1, "recent": recent })));
}

#[test]
fn a_change_preserves_the_fields_and_kinds_of_a_later_release() {
    let [a, b] = Replica::pair();
    let recent = json!([{ "record": "tenant/shop", "id": 1, "at": 9 }, { "record": "new/x", "id": 2 }]);
    let head = json!({ "format": 1, "sequence": 2, "recent": recent, "new": { "a": [0] }, "version": 7 });
    a.store.overwrite(HEAD, Some(head.to_string().as_bytes()));
    a.store.overwrite("catalog/record/new/x", Some(b"?"));
    a.store.overwrite("catalog/record/tenant/shop", Some(br#"{"count":1,"new":{"a":[0]}}"#));
    b.increment("shop").unwrap();

    let [stored_head, unknown, record] = a.store.contents().try_into().unwrap();
    assert_eq!((&*unknown.1, &*record.1), (&b"?"[..], &br#"{"count":2,"new":{"a":[0]}}"#[..]));
    let mut stored_head: Value = serde_json::from_slice(&stored_head.1).unwrap();
    assert_eq!(stored_head["recent"].as_array_mut().unwrap().pop().unwrap()["record"], "tenant/shop");
    assert_eq!(std::mem::replace(&mut stored_head["sequence"], json!(2)), 3);
    assert_eq!(stored_head, head);
}

#[test]
fn a_refresh_reads_only_what_has_changed() {
    let [a, b] = Replica::pair();
    for tenant in ["kept", "deleted", "changed"] {
        a.increment(tenant).unwrap();
    }
    b.refresh();
    assert_eq!(b.refresh(), [HEAD]);
    a.increment("changed").unwrap();
    assert_eq!(b.refresh(), [HEAD, "catalog/record/tenant/changed", HEAD]);

    a.update(&Key::tenant("deleted"), |record| record.0.clear()).unwrap();
    for _ in 0..RECENT_CHANGES {
        a.increment("changed").unwrap();
    }
    let records = ["catalog/record/tenant/changed", "catalog/record/tenant/deleted"];
    assert_eq!(b.refresh(), [HEAD, RECORDS, records[0], records[1], HEAD]);
    assert_eq!(["kept", "deleted", "changed"].map(|tenant| b.count(tenant)), [Some(1), None, Some(18)]);
    assert_eq!(*Replica::on(a.store.sibling()).catalog.records.lock(), *b.catalog.records.lock());
}

#[test]
fn a_copy_never_has_a_change_without_the_earlier_ones() {
    let [a, b] = Replica::pair();
    a.increment("x").unwrap();
    let change_both = move || ["y", "x"].into_iter().for_each(|tenant| a.increment(tenant).unwrap());
    *b.store.before_get.lock() = Some((RECORDS, Box::new(change_both)));
    b.refresh();
    assert_eq!([b.count("x"), b.count("y")], [Some(2), Some(1)]);
}

#[test]
fn callers_share_a_refresh_that_starts_after_them() {
    /// Holds each read until the test completes it.
    #[derive(Default)]
    struct Held(Mutex<Vec<Done<Option<Versioned>>>>);
    impl MetadataStore for Held {
        fn get(&self, _: &str, done: Done<Option<Versioned>>) {
            self.0.lock().push(done);
        }
        fn list(&self, _: &str, _: Done<Vec<(String, u64)>>) {}
        fn commit(&self, _: Vec<Change>, _: Done<Vec<Option<u64>>>) {}
    }
    let (store, completed) = (Arc::new(Held::default()), Arc::new(Mutex::new(0)));
    let catalog = catalog_on(Arc::clone(&store), unused_lock());
    for _ in 0..10_000 {
        let (catalog, completed) = (Arc::clone(&catalog), Arc::clone(&completed));
        detach(async move {
            catalog.refresh().await.unwrap();
            *completed.lock() += 1;
        });
    }
    for expected in [1, 10_000] {
        let [read] = std::mem::take(&mut *store.0.lock()).try_into().ok().unwrap();
        read.complete(Ok(None));
        assert_eq!(*completed.lock(), expected);
    }
    assert!(store.0.lock().is_empty());
}

#[test]
fn an_update_is_applied_once_whatever_happens_to_its_commit() {
    let [a, b] = Replica::pair();
    let rival = |fate: Fate| {
        let b = b.clone();
        fate.after(move || b.increment("t").unwrap())
    };
    let mut expected = 0;
    for (fates, rivals) in [
        (vec![rival(Fate::Answered)], 1),
        (vec![Fate::LostRequest], 0),
        (vec![Fate::LostReply], 0),
        (vec![Fate::LostReply, Fate::LostRequest], 0),
        (vec![Fate::LostReply, rival(Fate::Answered)], 1),
        (vec![Fate::LostRequest, rival(Fate::Answered)], 1),
        (vec![rival(Fate::LostReply)], 1),
    ] {
        a.store.fates.lock().extend(fates);
        a.increment("t").unwrap();
        expected += 1 + rivals;
        assert_eq!(a.count("t"), Some(expected));
    }
}

#[test]
fn an_unconfirmed_change_is_applied_like_that_of_another_broker() {
    let [a, _] = Replica::pair();
    let key = Key::namespace("shop/eu");
    a.store.fates.lock().extend([Fate::LostRequest, Fate::LostRequest, Fate::LostReply]);
    let refusal = a.update(&key, |record| record.set("deduplication", true)).unwrap_err();
    assert!(refusal.code == ErrorCode::ServiceNotReady && refusal.message.contains("may or may not"));
    a.refresh();
    let unapplied = a.catalog.unapplied.list().into_iter().map(|change| (change.key, change.field));
    assert_eq!(unapplied.collect::<Vec<_>>(), [(key, "deduplication".to_owned())]);
}

#[test]
#[allow(clippy::disallowed_methods, reason = "the replicas race on real threads")]
fn concurrent_updates_are_not_lost() {
    let first = Replica::on(Arc::default());
    let replicas = [(); 3].map(|()| Replica::on(first.store.sibling()));
    std::thread::scope(|scope| {
        for replica in &replicas {
            scope.spawn(|| (0..100).for_each(|_| replica.increment("t").unwrap()));
        }
    });
    first.refresh();
    assert_eq!(first.count("t"), Some(300));
}

#[test]
fn a_damaged_or_emptied_store_leaves_the_copy_as_it_was() {
    for (key, value, cause) in [
        (HEAD, None, "lost changes"),
        (HEAD, Some(&br#"{"format":2,"sequence":9,"recent":[]}"#[..]), "upgrade"),
        ("catalog/record/tenant/t", Some(b"{"), "tenant/t"),
        ("catalog/record/tenant/t", Some(br#"{"adminRoles":7}"#), "adminRoles"),
    ] {
        let [a, b] = Replica::pair();
        a.increment("t").unwrap();
        b.increment("t").unwrap();
        a.store.overwrite(key, value);
        let refusal = wait(a.catalog.refresh()).unwrap_err();
        assert!(refusal.code == ErrorCode::ServiceNotReady && refusal.message.contains(cause), "{refusal:?}");
        assert_eq!(a.count("t"), Some(1));
    }
}

#[test]
fn a_broker_starts_with_all_records_or_not_at_all() {
    let damaged_head = br#"{"format":1,"sequence":1,"recent":[{"record":"tenant/u","id":1}]}"#;
    for (key, value, cause) in [
        (HEAD, Some(&damaged_head[..]), None),
        (HEAD, None, Some(HEAD)),
        ("catalog/record/tenant/t", Some(b"{"), Some("tenant/t")),
        ("catalog/record/namespace/a/b", Some(br#"{"permissions":[]}"#), Some("namespace/a/b")),
    ] {
        let first = Replica::on(Arc::default());
        first.increment("t").unwrap();
        first.store.overwrite(key, value);
        let catalog = catalog_on(first.store.sibling(), unused_lock());
        match (wait(catalog.load(&Broker::in_memory().unwrap())), cause) {
            (Ok(()), None) => assert_eq!(catalog.names(Kind::Tenant, ""), ["t"]),
            (Err(error), Some(cause)) if error.to_string().contains(cause) => assert!(!catalog.is_loaded()),
            unexpected => panic!("{unexpected:?}"),
        }
    }
}

#[test]
fn a_holder_whose_lease_has_lapsed_cannot_change_the_catalogue() {
    let (engines, store) = (MemoryEngines::new(), Arc::new(TestStore::default()));
    let links = [engines.link(), engines.link()];
    let [a, b] = links.each_ref().map(|link| {
        let store = store.sibling();
        Replica { catalog: catalog_on(Arc::clone(&store), link.connect().unwrap().lock("admin")), store }
    });
    let guard = wait(a.lock().acquire(HANG_TIMEOUT)).unwrap();
    assert_eq!(wait(a.lock().acquire(Duration::ZERO)).unwrap_err().code, ErrorCode::ServiceNotReady);

    // The holder stalls just before its commit, until the next holder has made a change.
    let (link, next) = (links[0].clone(), b.clone());
    a.store.fates.lock().push_back(Fate::Answered.after(move || {
        link.set_etcd_reachable(false);
        let _guard = wait(next.lock().acquire(HANG_TIMEOUT)).unwrap();
        next.increment("next").unwrap();
    }));
    assert!(a.increment("stale").unwrap_err().message.contains("lost the lock"));
    b.refresh();
    assert_eq!(b.catalog.names(Kind::Tenant, ""), ["next"]);
    drop(guard);
    a.increment("later").unwrap();
}
