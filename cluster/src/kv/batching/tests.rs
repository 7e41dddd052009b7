//! Batched transactions must behave like separate ones.

use super::*;
use crate::test_util::MemoryEngines;

fn create(key: String, value: usize, lease: Option<LeaseId>) -> Txn {
    Txn {
        when: vec![Compare::Revision(key.clone(), 0)],
        then: vec![Op::Put(key.clone(), value.to_string().into(), lease)],
        otherwise: vec![Op::Get(key)],
    }
}

/// Sends concurrent transactions that compete for keys, and one that is refused.
pub(crate) async fn check_concurrent_transactions(kv: Arc<dyn Kv>) {
    let kv: &dyn Kv = &Batching::new(kv);
    let expired = kv.grant(Duration::from_secs(60)).await.unwrap();
    kv.revoke(expired).await.unwrap();
    let lease = |index| (index == 299).then_some(expired);
    let key = |index: usize| if index == 299 { "leased".to_owned() } else { format!("key/{}", index / 3) };
    let mut replies = join_all((0..300).map(|index| kv.txn(create(key(index), index, lease(index))))).await;
    assert_eq!(replies.pop().unwrap().unwrap_err(), KvError::NoLease);
    let stored = join_all((0..299).map(|index| async move { kv.get(&key(index)).await })).await;
    for (index, (reply, stored)) in replies.into_iter().zip(stored).enumerate() {
        let (mut reply, stored) = (reply.unwrap(), stored.unwrap().unwrap());
        assert_eq!((stored.key.clone(), reply.succeeded), (key(index), stored.value == index.to_string()));
        if reply.succeeded {
            assert_eq!(reply.revision, stored.revision);
        } else {
            assert_eq!(reply.take_one(0), Some(stored));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn concurrent_transactions_behave_as_if_sent_alone() {
    check_concurrent_transactions(MemoryEngines::new().kv).await;
}

#[tokio::test(start_paused = true)]
async fn concurrent_transactions_share_requests() {
    let link = MemoryEngines::new().link();
    let kv: &dyn Kv = &Batching::new(Arc::new(link.clone()));
    join_all((0..640).map(|index| kv.txn(create(format!("{index}"), index, None)))).await;
    join_all((0..640).map(|index| async move { kv.get(&format!("{index}")).await.unwrap().unwrap() })).await;
    assert_eq!(link.requests().etcd, 640 / MAX_WRITES + 640 / MAX_OPERATIONS);
}
