//! Starting with valid and invalid settings.

use std::net::TcpListener;

use folio_ledger::storage::conformance::ask;
use folio_ledger::storage::{Change, Expected, MAX_KEY_BYTES, MetadataStore};

use super::servers::free_port;
use super::{assert_all_refused, assert_refused, builder, builder_with, fresh_prefix, variable};
use crate::kv::Op;
use crate::objects::{ObjectError, Objects};
use crate::s3::{S3, Variables};
use crate::threads::Threads;

#[test]
#[ignore = "needs servers"]
fn wrong_settings_fail_with_their_cause() {
    let closed = format!("http://127.0.0.1:{}", free_port());
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let silent = format!("http://{}", listener.local_addr().unwrap());
    let (s3, etcd) = (variable("AWS_ENDPOINT_URL"), variable("FOLIO_ETCD"));
    let member = etcd.split(',').next().unwrap();
    let at_etcd = |url: &str| builder_with(&fresh_prefix(), url);
    let mut no_bucket = builder();
    no_bucket.s3.storage.0 = "s3://no-such-bucket/prefix".to_owned();
    assert_all_refused([
        (at_etcd(&closed), &["etcd is unavailable", &closed, "Connection refused"]),
        (at_etcd(&silent), &["etcd is unavailable", &silent, "no response"]),
        (at_etcd(&s3), &["etcd is unavailable", &s3]),
        (at_etcd(&member.replace("http", "https")), &["etcd is unavailable", "serves TLS"]),
        (builder().s3_endpoint(&closed), &["cannot read s3://", &closed, "Connection refused"]),
        (builder().s3_endpoint(&silent), &["cannot read s3://", "did not respond"]),
        (builder().s3_endpoint(member), &["cannot read s3://", member, "404"]),
        (no_bucket, &["the bucket no-such-bucket does not exist"]),
        (builder().s3_credentials("unknown", "secret"), &["InvalidAccessKeyId"]),
        (builder().s3_credentials(&variable("AWS_ACCESS_KEY_ID"), "wrong"), &["SignatureDoesNotMatch"]),
    ]);
}

#[tokio::test]
#[ignore = "needs servers"]
async fn start_succeeds_in_an_async_task_with_members_down() {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let (closed, silent) = (free_port(), silent.local_addr().unwrap());
    let etcd = format!("http://127.0.0.1:{closed},http://{silent},{}", variable("FOLIO_ETCD"));
    builder_with(&fresh_prefix(), &etcd).connect().unwrap().close().await.unwrap();
}

#[test]
#[ignore = "needs servers"]
fn engines_of_different_clusters_are_refused() {
    let (first, second) = (builder(), builder());
    first.clone().connect().unwrap();
    assert_refused(first.clone().etcd_prefix(&second.etcd.prefix), &["etcd has no cluster"]);
    assert_refused(second.clone().etcd_prefix(&first.etcd.prefix), &["has no marker"]);
    second.clone().connect().unwrap();
    assert_refused(second.etcd_prefix(&first.etcd.prefix), &["belongs to cluster", "but etcd has cluster"]);
    first.connect().unwrap();
}

#[test]
#[ignore = "needs servers"]
fn a_lenient_start_records_a_loss_by_default() {
    let threads = Threads::start().unwrap();
    let strict = builder();
    let lenient = strict.clone().recover_with_missing_objects(true);
    let tool = lenient.clone().assume_loss(false);

    let (kv, _) = strict.open(&threads, &Variables::new()).unwrap();
    let reservation = Op::Put("m/next-ledger".to_owned(), 1_000_i64.to_le_bytes().to_vec().into(), None);
    threads.handle.block_on(kv.apply([reservation])).unwrap();

    for (builder, expected) in [(strict, None), (tool, None), (lenient, Some(1_001))] {
        builder.open(&threads, &Variables::new()).unwrap();

        let stored = threads.handle.block_on(kv.get("m/intact-from")).unwrap();
        let mark = stored.map(|found| i64::from_le_bytes(found.value[..].try_into().unwrap()));
        assert_eq!(mark, expected, "{builder:?}");
    }
}

#[test]
#[ignore = "needs servers"]
fn nested_and_unusual_prefixes_are_separate_clusters() {
    let (threads, root) = (Threads::start().unwrap(), fresh_prefix());
    let suffixes = ["", "/m", "/a b+c%20d", "/a b+c d", "/é&<'\">#~*=;"];
    let engines = suffixes.map(|suffix| {
        let builder = builder_with(&format!("{root}{suffix}"), &variable("FOLIO_ETCD"));
        builder.open(&threads, &Variables::new()).unwrap()
    });
    threads.handle.block_on(async {
        for (kv, objects) in &engines {
            assert_eq!(kv.scan("", true).await.unwrap().len(), 1);
            objects.put("w/1", "data".into()).await.unwrap();
            assert_eq!(objects.get("w/1", 0..9).await, Ok("data".into()));
            assert_eq!(objects.list("").await.unwrap(), ["w"]);
            objects.delete(vec!["w/1".to_owned()]).await.unwrap();
            assert_eq!(objects.list("w").await.unwrap(), [""; 0]);
        }
        let bucket = S3::new(&builder_with(&root, "").s3, &Variables::new()).unwrap();
        let names = bucket.list("").await.unwrap();
        assert!(
            suffixes[1..].iter().all(|suffix| names.iter().any(|name| *name == suffix[1..])),
            "{names:?}"
        );
    });
}

#[tokio::test]
#[ignore = "needs servers"]
async fn missing_bucket_is_an_error_for_every_request() {
    let mut options = builder().s3;
    options.storage.0 = "s3://no-such-bucket".to_owned();
    let bucket = S3::new(&options, &Variables::new()).unwrap();
    for result in [
        bucket.get("a", 0..1).await.map(drop),
        bucket.put("a", "a".into()).await,
        bucket.delete(vec!["a".to_owned()]).await,
        bucket.list("").await.map(drop),
    ] {
        assert!(
            matches!(&result, Err(ObjectError::Failed(text)) if text.contains("does not exist")),
            "{result:?}"
        );
    }
}

#[test]
#[ignore = "needs servers"]
fn largest_commit_fits_with_the_longest_prefix() {
    let store = builder().etcd_prefix(&format!("{:x<256}", fresh_prefix())).connect().unwrap().metadata();
    let limits = store.limits();
    let change = |n| Change {
        key: format!("{n:0MAX_KEY_BYTES$}"),
        expected: Expected::Absent,
        value: Some(vec![0; limits.max_bytes / limits.max_changes - MAX_KEY_BYTES].into()),
    };
    let changes: Vec<_> = (0..limits.max_changes).map(change).collect();
    assert_eq!(ask(|done| store.commit(changes, done)).wait().unwrap().len(), limits.max_changes);
}
