use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;

use super::*;
use crate::kv::KeyValue;
use crate::test_util::{Faults, Link, MemoryEngines};

const ID: &str = "0123456789abcdef0123456789abcdef";
const OTHER_ID: &str = "ffffffffffffffffffffffffffffffff";

async fn start(link: Link) -> Result<String, Error> {
    establish(&link, &link, Place { storage: "s3://bucket/prefix".to_owned(), etcd_prefix: "/folio/" }).await
}

async fn contents(engines: &MemoryEngines) -> (Vec<KeyValue>, BTreeMap<String, Bytes>) {
    (<dyn Kv>::scan(&*engines.kv, "", false).await.unwrap(), engines.objects.contents())
}

async fn engines_with(keys: &[(&str, Bytes)], objects: &[(&str, Bytes)]) -> MemoryEngines {
    let engines = MemoryEngines::new();
    let puts = keys.iter().map(|(key, value)| Op::Put((*key).to_owned(), value.clone(), None));
    engines.kv.txn(Txn::always(puts.collect())).await.unwrap();
    for (name, contents) in objects {
        engines.objects.put(name, contents.clone()).await.unwrap();
    }
    engines
}

#[test]
fn record_has_format_1() {
    assert_eq!(encode(ID), "folio-cluster-format=1\nid=0123456789abcdef0123456789abcdef\n");
    assert_eq!(claim(ID), "cluster.0123456789abcdef0123456789abcdef");
    assert_eq!(decode(&[&encode(ID)[..], b"added=later\n"].concat(), ""), Ok(ID.to_owned()));
}

#[tokio::test]
async fn first_start_stores_one_key_and_one_marker_and_later_starts_change_nothing() {
    let engines = MemoryEngines::new();
    let id = start(engines.link()).await.unwrap();
    let (keys, objects) = contents(&engines).await;
    assert_eq!(
        keys.iter().map(|found| (&*found.key, &found.value)).collect::<Vec<_>>(),
        [(NAME, &encode(&id))]
    );
    assert_eq!(objects, [(NAME.to_owned(), encode(&id))].into());
    assert_eq!(start(engines.link()).await.as_ref(), Ok(&id));
    assert_eq!(contents(&engines).await, (keys, objects));
    assert_ne!(start(MemoryEngines::new().link()).await, Ok(id));
}

#[tokio::test(start_paused = true)]
async fn simultaneous_first_starts_agree() {
    for seed in 0..200 {
        let engines = MemoryEngines::new();
        let starts = (0..4).map(|broker| {
            let (link, latency) = (engines.link(), Duration::from_millis(3 << (2 * broker)));
            link.set_faults(Faults { seed: seed * 4 + broker, latency, ..Faults::default() });
            start(link)
        });
        let ids: BTreeSet<_> = join_all(starts).await.into_iter().map(Result::unwrap).collect();
        assert_eq!(ids.len(), 1, "seed {seed}");
        assert_eq!(engines.objects.contents().into_keys().collect::<Vec<_>>(), [NAME], "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn interrupted_first_starts_resume() {
    let mut unmarked = 0;
    for seed in 0..500 {
        let engines = MemoryEngines::new();
        let starts = (0..2).map(|broker| {
            let link = engines.link();
            link.set_faults(Faults {
                seed: seed * 2 + broker,
                latency: Duration::from_millis(20),
                lost_requests: 80,
                lost_replies: 80,
                late_requests: 80,
                lateness: Duration::from_millis(200),
            });
            start(link)
        });
        let results = join_all(starts).await;
        let (keys, objects) = contents(&engines).await;
        unmarked += usize::from(!keys.is_empty() && !objects.contains_key(NAME));
        let id = start(engines.link()).await.unwrap();
        tokio::time::sleep(Duration::from_secs(1)).await;
        for result in results.into_iter().chain([start(engines.link()).await]) {
            let is_consistent =
                matches!(result, Err(Error::Etcd(_) | Error::Storage(_))) || result == Ok(id.clone());
            assert!(is_consistent, "seed {seed}: {result:?}");
        }
    }
    assert!(unmarked > 0, "no start was interrupted between the key and the marker");
}

#[tokio::test]
async fn mismatched_engines_are_refused_and_left_unchanged() {
    let newer = Bytes::from("folio-cluster-format=2\n");
    let escaping = Bytes::from("folio-cluster-format=1\nid=../other\n");
    let (ours, other_claim) = ([(NAME, encode(ID))], claim(OTHER_ID));
    let cases: [(&[_], &[_], _); 9] = [
        (&[], &ours, "etcd has no cluster under /folio/; check the etcd endpoints"),
        (&ours, &[], "s3://bucket/prefix has no marker object"),
        (&ours, &[(&*other_claim, encode(OTHER_ID))], "has no marker object"),
        (&ours, &[(NAME, encode(OTHER_ID))], &*format!("cluster {OTHER_ID}, but etcd has cluster {ID}")),
        (&[(NAME, newer.clone())], &ours, "under /folio/ has cluster format 2"),
        (&ours, &[(NAME, newer.clone())], "in s3://bucket/prefix has cluster format 2"),
        (&[], &[(NAME, "another program's file".into())], "was not written by Folio"),
        (&[(NAME, escaping.clone())], &[(NAME, escaping.clone())], "is damaged"),
        (&[("m/topic", Bytes::new())], &[], "but no key `cluster`"),
    ];
    for (keys, objects, expected) in cases {
        let engines = engines_with(keys, objects).await;
        let before = contents(&engines).await;
        let result = start(engines.link()).await;
        assert!(matches!(&result, Err(Error::Mismatch(text)) if text.contains(expected)), "{result:?}");
        assert_eq!(contents(&engines).await, before);
    }
}
