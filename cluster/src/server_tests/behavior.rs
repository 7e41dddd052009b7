//! The behavior of [`Kv`] and [`Objects`]. The same checks run on the real and the in-memory engines.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use tokio::time::{sleep, timeout};

use super::{HANG_TIMEOUT, put};
use crate::kv::{Compare, KeyValue, Kv, KvError, LeaseId, MAX_OPERATIONS, Op, Range, Reply, Txn};
use crate::objects::{ObjectError, Objects};
use crate::test_util::MemoryEngines;
use crate::threads::Threads;

fn check((threads, kv, objects): (Threads, Arc<dyn Kv>, Arc<dyn Objects>), lease_time: Duration) {
    threads.handle.block_on(async {
        run(&*kv, vec![Op::DeletePrefix(String::new())]).await.unwrap();
        transactions(&*kv).await;
        comparisons(&*kv).await;
        ranges(&*kv).await;
        limits(&*kv).await;
        leases(&*kv, lease_time).await;
        object_listing(&*objects).await;
        object_reads(&*objects).await;
    });
}

#[test]
fn memory_engines_behave_as_specified() {
    let engines = MemoryEngines::new();
    check((Threads::start().unwrap(), engines.kv, engines.objects), Duration::from_millis(1));
}

#[test]
#[ignore = "needs servers"]
fn real_engines_behave_as_specified() {
    check(super::engines(), Duration::from_secs(2));
}

async fn run(kv: &dyn Kv, operations: Vec<Op>) -> Result<Reply, KvError> {
    kv.txn(Txn::always(operations)).await
}

fn keys(found: &[KeyValue]) -> Vec<&str> {
    found.iter().map(|found| &*found.key).collect()
}

async fn transactions(kv: &dyn Kv) {
    let get = || Op::Get("t/a".to_owned());
    let reply = run(kv, vec![get(), put("t/a", "1"), get(), put("t/b", "")]).await.unwrap();
    let written =
        KeyValue { key: "t/a".to_owned(), value: "1".into(), revision: reply.revision, lease: None };
    assert_eq!((reply.succeeded, reply.results), (true, vec![vec![], vec![], vec![written.clone()], vec![]]));
    assert_eq!(kv.get("t/b").await.unwrap().map(|found| found.revision), Some(written.revision));

    let when = vec![Compare::Exists("t/a".to_owned()), Compare::Exists("t/none".to_owned())];
    let txn = Txn { when, then: vec![put("t/a", "2")], otherwise: vec![put("t/c", "3"), get()] };
    let reply = kv.txn(txn).await.unwrap();
    assert_eq!((reply.succeeded, reply.results), (false, vec![vec![], vec![written.clone()]]));
    assert!(reply.revision > written.revision);

    run(kv, vec![Op::Delete("t/a".to_owned()), Op::Delete("t/none".to_owned()), put("t0", "")])
        .await
        .unwrap();
    assert_eq!(keys(&kv.scan("t", true).await.unwrap()), ["t/b", "t/c", "t0"]);
    run(kv, vec![Op::DeletePrefix("t/".to_owned())]).await.unwrap();
    assert_eq!(keys(&kv.scan("", true).await.unwrap()), ["t0"]);
}

async fn comparisons(kv: &dyn Kv) {
    let revision = run(kv, vec![put("c/key", "m"), put("c/empty", "")]).await.unwrap().revision;
    let (key, none) = (|| "c/key".to_owned(), || "c/none".to_owned());
    for (compare, holds) in [
        (Compare::Revision(key(), revision), true),
        (Compare::Revision(key(), revision - 1), false),
        (Compare::Revision(key(), 0), false),
        (Compare::Revision(none(), 0), true),
        (Compare::Revision(none(), -1), false),
        (Compare::Exists(key()), true),
        (Compare::Exists(none()), false),
        (Compare::NoKeys("c/".to_owned()), false),
        (Compare::NoKeys(key()), false),
        (Compare::NoKeys("c/key/".to_owned()), true),
        (Compare::NoKeys("c/kex".to_owned()), true),
        (Compare::ValueLess(key(), "ma".into()), true),
        (Compare::ValueLess(key(), "m".into()), false),
        (Compare::ValueLess(none(), "z".into()), false),
        (Compare::ValueLess("c/empty".to_owned(), "a".into()), true),
        (Compare::ValueGreater(key(), "lz".into()), true),
        (Compare::ValueGreater(key(), "".into()), true),
        (Compare::ValueGreater(key(), "m".into()), false),
        (Compare::ValueGreater(none(), "".into()), false),
    ] {
        // etcd evaluates reading and writing transactions on different paths.
        for then in [vec![], vec![put("c/written", "")]] {
            let results = if holds { then.len() } else { 0 };
            let reply = kv.txn(Txn { when: vec![compare.clone()], then, otherwise: vec![] }).await.unwrap();
            assert_eq!((reply.succeeded, reply.results.len()), (holds, results), "{compare:?}");
        }
    }
}

async fn ranges(kv: &dyn Kv) {
    let all = ["r/", "r/a", "r/a\0", "r/b", "r/é", "r/\u{10ffff}"];
    let puts = all.iter().chain(&["r", "r0"]).map(|key| put(key, "old"));
    let revision = run(kv, puts.collect()).await.unwrap().revision;
    run(kv, vec![Op::Delete("r/b".to_owned()), put("r/a", "new")]).await.unwrap();
    for (after, limit, expected) in [
        (None, 0, &all[..]),
        (None, 2, &all[..2]),
        (Some("r/a"), 2, &all[2..4]),
        (Some("r/\u{10ffff}"), 0, &[]),
        (Some("s"), 0, &[]),
    ] {
        let range =
            Range { prefix: "r/".into(), after: after.map(Into::into), limit, revision, ..Range::default() };
        let mut reply = run(kv, vec![Op::Range(range)]).await.unwrap();
        assert!(reply.revision > revision);
        let found = reply.take(0);
        assert_eq!(keys(&found), expected);
        assert!(found.iter().all(|found| found.value == "old" && found.revision == revision));
    }
    assert_eq!(keys(&kv.scan("r/\u{10ffff}", false).await.unwrap()), all[5..]);

    let many: Vec<_> = (0..2_100).map(|n| format!("many/{n:04}")).collect();
    for chunk in many.chunks(MAX_OPERATIONS) {
        run(kv, chunk.iter().map(|key| put(key, "value")).collect()).await.unwrap();
    }
    let found = kv.scan("many/", true).await.unwrap();
    assert_eq!(keys(&found), many);
    assert!(found.iter().all(|found| found.value.is_empty()));
}

async fn limits(kv: &dyn Kv) {
    let puts = |count, bytes| (0..count).map(|n| put(&format!("l/{n}"), &"x".repeat(bytes))).collect();
    for (count, bytes) in [(MAX_OPERATIONS + 1, 1), (24, 64 << 10), (3, 1 << 20)] {
        assert_eq!(run(kv, puts(count, bytes)).await.unwrap_err(), KvError::TooLarge, "{count} of {bytes}");
    }
    assert_eq!(kv.scan("l/", true).await, Ok(vec![]));
    run(kv, puts(23, 64 << 10)).await.unwrap();
    // This reply exceeds gRPC's default limit of 4 MiB.
    let reply = run(kv, vec![Op::prefix("l/".to_owned()); 4]).await.unwrap();
    assert_eq!(reply.results.iter().flatten().map(|found| found.value.len()).sum::<usize>(), (4 * 23) << 16);
}

async fn leases(kv: &dyn Kv, lease_time: Duration) {
    let hour = Duration::from_secs(3_600);
    let leased = |key: &str, lease| Op::Put(key.to_owned(), Bytes::new(), Some(lease));
    let lease = kv.grant(hour).await.unwrap();
    run(kv, vec![leased("e/leased", lease), leased("e/detached", lease)]).await.unwrap();
    run(kv, vec![put("e/detached", "")]).await.unwrap();
    assert_eq!(kv.get("e/leased").await.unwrap().unwrap().lease, Some(lease));
    kv.renew(lease).await.unwrap();
    assert!((hour / 2..hour * 2).contains(&kv.remaining(lease).await.unwrap()));
    kv.revoke(lease).await.unwrap();
    assert_eq!(keys(&kv.scan("e/", true).await.unwrap()), ["e/detached"]);

    let expired = kv.grant(lease_time).await.unwrap();
    // The lease may already have expired.
    let written = run(kv, vec![leased("e/expiring", expired)]).await;
    assert!(matches!(written, Ok(_) | Err(KvError::NoLease)));
    let expiry = async {
        while kv.remaining(expired).await.is_ok() || kv.get("e/expiring").await.unwrap().is_some() {
            sleep(lease_time / 10).await;
        }
    };
    timeout(HANG_TIMEOUT, expiry).await.unwrap();

    for gone in [lease, expired, LeaseId(-7)] {
        assert_eq!(kv.renew(gone).await, Err(KvError::NoLease));
        assert_eq!(kv.remaining(gone).await, Err(KvError::NoLease));
        assert_eq!(kv.revoke(gone).await, Ok(()));
        assert_eq!(run(kv, vec![put("e/a", ""), leased("e/b", gone)]).await.unwrap_err(), KvError::NoLease);
    }
    assert_eq!(keys(&kv.scan("e/", true).await.unwrap()), ["e/detached"]);
}

async fn object_reads(objects: &dyn Objects) {
    assert_eq!(objects.get("w/1", 0..1).await, Err(ObjectError::NotFound));
    objects.put("w/1", "an older and longer object".into()).await.unwrap();
    objects.put("w/1", "0123456789".into()).await.unwrap();
    for (range, expected) in [(0..10, "0123456789"), (2..5, "234"), (8..11, "89"), (9..u64::MAX, "9")] {
        assert_eq!(objects.get("w/1", range).await, Ok(expected.into()));
    }
    for range in [10..11, 20..30] {
        assert!(matches!(objects.get("w/1", range).await, Err(ObjectError::Failed(_))));
    }
    assert_eq!(objects.get("w", 0..1).await, Err(ObjectError::NotFound));
    objects.delete(vec![]).await.unwrap();
    objects.delete(vec!["w/none".to_owned(), "w/1".to_owned()]).await.unwrap();
    assert_eq!(objects.get("w/1", 0..1).await, Err(ObjectError::NotFound));
}

async fn object_listing(objects: &dyn Objects) {
    let list = async |folder| {
        let mut names = objects.list(folder).await.unwrap();
        names.sort();
        names
    };
    assert_eq!(list("").await, [""; 0]);
    // S3 lists and deletes at most 1,000 objects in one request.
    let many: Vec<_> = (0..1_010).map(|n| format!("{n:04}")).collect();
    let names = many.iter().map(|name| format!("a/{name}")).collect::<Vec<_>>();
    let puts =
        names.iter().map(|name| &**name).chain(["ab/c/d", "top"]).map(|name| objects.put(name, "x".into()));
    stream::iter(puts).buffer_unordered(8).for_each(async |result| result.unwrap()).await;
    assert_eq!(list("").await, ["a", "ab", "top"]);
    assert_eq!(list("a").await, many);
    assert_eq!(list("ab").await, ["c"]);
    assert_eq!(list("top").await, [""; 0]);
    objects.delete(names).await.unwrap();
    assert_eq!(list("a").await, [""; 0]);
    // Some servers still list a folder that has been emptied.
    assert_eq!(list("").await.into_iter().filter(|name| name != "a").collect::<Vec<_>>(), ["ab", "top"]);
}
