use bytes::Bytes;
use folio_ledger::storage::{MAX_KEY_BYTES, conformance};
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use super::*;
use crate::test_util::{Faults, MemoryEngines};

fn store(kv: impl Kv) -> EtcdMetadata {
    EtcdMetadata::new(
        Arc::new(kv),
        Arc::new(Threads::borrowed(Handle::current())),
        Arc::new(Usage::new(u64::MAX, Arc::default())),
    )
}

fn put(key: &str, expected: Expected, bytes: usize) -> Change {
    Change { key: key.to_owned(), expected, value: Some(Bytes::from(vec![0; bytes])) }
}

fn commit(
    store: &EtcdMetadata,
    changes: Vec<Change>,
) -> impl Future<Output = Result<Vec<Option<u64>>, StoreError>> + use<> {
    let (sender, receiver) = oneshot::channel();
    store.commit(changes, Done::new(move |result| drop(sender.send(result))));
    async { receiver.await.unwrap() }
}

#[test]
fn store_conforms() {
    conformance::metadata_store(&|| MemoryEngines::new().link().connect().unwrap().metadata());
}

#[tokio::test]
async fn impossible_versions_conflict_with_an_absent_key() {
    let store = store(MemoryEngines::new().link());
    for version in [0, 1, u64::MAX] {
        let changes = vec![put("any", Expected::Any, 1), put("key", Expected::Version(version), 1)];
        assert_eq!(
            commit(&store, changes).await,
            Err(StoreError::Conflict { key: "key".into(), found: None })
        );
    }
}

#[tokio::test]
async fn commits_past_the_limits_are_refused_without_a_request() {
    let link = MemoryEngines::new().link();
    link.set_etcd_reachable(false);
    let store = store(link);
    let changes =
        |count: usize, bytes| (0..count).map(|n| put(&format!("{n:03}"), Expected::Any, bytes)).collect();
    assert!(matches!(commit(&store, changes(129, 1)).await, Err(StoreError::Invalid(_))));
    let too_large = StoreError::TooLarge { bytes: 20 * 65_539, most: 1_310_720 };
    assert_eq!(commit(&store, changes(20, 65_536)).await, Err(too_large));
    let long_key = put(&"k".repeat(MAX_KEY_BYTES + 1), Expected::Any, 1);
    assert!(matches!(commit(&store, vec![long_key]).await, Err(StoreError::TooLarge { .. })));
    assert_eq!(commit(&store, changes(128, 1)).await, Err(StoreError::Dropped));
}

#[tokio::test(start_paused = true)]
async fn requests_beyond_the_bound_wait_and_then_fail_unapplied() {
    let engines = MemoryEngines::new();
    let link = engines.link();
    link.set_faults(Faults { latency: MAX_QUEUE_TIME * 100_000, ..Faults::default() });
    let store = store(link);
    let commits =
        (0..MAX_IN_FLIGHT + 5).map(|n| commit(&store, vec![put(&n.to_string(), Expected::Absent, 1)]));
    let results = futures_util::future::join_all(commits).await;
    assert_eq!(results.iter().filter(|&result| *result == Err(StoreError::Busy)).count(), 5);
    assert_eq!(<dyn Kv>::scan(&*engines.kv, PREFIX, true).await.unwrap().len(), MAX_IN_FLIGHT);
}
