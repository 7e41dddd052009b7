//! Brokers that join, leave, die and lose their leases.

use tokio::time::{Instant, sleep, timeout};

use super::super::bundle::Bundle;
use super::super::record::{Claim, OwnerRecord, View};
use super::super::state::State;
use super::{Node, SECOND, other};
use crate::kv::{Kv, LeaseId, Op, Txn};
use crate::ownership::{Owner, TopicHost};
use crate::test_util::MemoryEngines;

/// Returns the brokers `a` and `b`, and a topic that `a` has open.
async fn pair(engines: &MemoryEngines) -> (Node, Node, String) {
    let (a, b) = (Node::join(engines, "a").await, Node::join(engines, "b").await);
    let topic = a.open_all(20).await.remove(0);
    sleep(2 * SECOND).await;
    (a, b, topic)
}

#[tokio::test(start_paused = true)]
async fn a_new_broker_gets_its_share_gradually() {
    let engines = MemoryEngines::new();
    let a = Node::join(&engines, "a").await;
    assert_eq!(a.open_all(1_000).await.len(), 1_000);
    let b = Node::join(&engines, "b").await;
    let (generation, mut remaining) = (b.ownership.generation(), 1_000);
    for _ in 0..100 {
        sleep(SECOND / 20).await;
        let before = std::mem::replace(&mut remaining, a.host.loaded_topics().len());
        assert!(before - remaining < 100, "{before} to {remaining}");
    }
    assert!((400..600).contains(&remaining), "{remaining}");
    assert_eq!(b.open_all(1_000).await.len(), 1_000 - remaining);
    assert!(b.ownership.generation() > generation);
}

#[tokio::test(start_paused = true)]
async fn moving_topic_has_no_owner_until_its_unload_finishes_or_stalls() {
    for has_stalled in [false, true] {
        let engines = MemoryEngines::new();
        let a = Node::join(&engines, "a").await;
        let topics = a.open_all(20).await;
        a.host.0.lock().hung = Some(Vec::new());
        let b = Node::join(&engines, "b").await;
        sleep(2 * SECOND).await;
        let topic = topics.iter().find(|topic| !a.ownership.owns(topic)).unwrap();
        assert!(!a.open(topic).await && !b.open(topic).await);
        for node in [&a, &b] {
            timeout(SECOND, node.lookup(topic)).await.unwrap_err();
        }
        let started = Instant::now();
        if !has_stalled {
            a.host.0.lock().hung.take().unwrap().into_iter().for_each(|done| done.complete(Ok(())));
        }
        assert_eq!(a.lookup(topic).await, other("b"));
        assert_eq!(started.elapsed() > SECOND, has_stalled);
    }
}

#[tokio::test(start_paused = true)]
async fn a_broker_that_leaves_hands_over_at_once() {
    let (mut a, b, topic) = pair(&MemoryEngines::new()).await;
    let started = Instant::now();
    a.leave().await.unwrap();
    assert_eq!((b.lookup(&topic).await, a.lookup(&topic).await), (Owner::This, other("b")));
    assert!(started.elapsed() < SECOND / 10);
    assert!(a.host.loaded_topics().is_empty() && !a.open(&topic).await);
}

#[tokio::test(start_paused = true)]
async fn broker_that_joins_and_leaves_between_two_polls_is_detected() {
    let engines = MemoryEngines::new();
    let a = Node::join(&engines, "a").await;
    let generation = a.ownership.generation();
    sleep(5 * SECOND + SECOND / 4).await;
    assert_eq!(a.ownership.generation(), generation);
    Node::join(&engines, "b").await.leave().await.unwrap();
    sleep(SECOND).await;
    assert!(a.ownership.generation() > generation);
}

#[tokio::test(start_paused = true)]
async fn leaving_fails_within_a_bounded_time_if_a_store_is_down() {
    for is_etcd_down in [false, true] {
        let (mut a, b, topic) = pair(&MemoryEngines::new()).await;
        a.host.0.lock().hung = Some(Vec::new());
        a.link.set_etcd_reachable(!is_etcd_down);
        let error = timeout(11 * SECOND, a.leave()).await.unwrap().unwrap_err().to_string();
        assert!(error.contains(if is_etcd_down { "lease was lost" } else { "still unloading" }), "{error}");
        assert_eq!(b.lookup(&topic).await, Owner::This);
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_with_exponential_backoff_finds_the_successor_as_the_lease_expires() {
    let (a, b, topic) = pair(&MemoryEngines::new()).await;
    a.link.set_etcd_reachable(false);
    let (died, mut backoff) = (Instant::now(), SECOND / 10);
    while b.lookup(&topic).await != Owner::This {
        sleep(backoff).await;
        backoff *= 2;
    }
    // Attempts are made after 3.1 and 6.3 seconds.
    assert!((4 * SECOND..SECOND * 11 / 2).contains(&died.elapsed()), "{:?}", died.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_broker_keeps_its_topics_through_a_short_outage_and_rejoins_after_a_long_one() {
    let (a, b, topic) = pair(&MemoryEngines::new()).await;
    a.link.set_etcd_reachable(false);
    sleep(SECOND * 7 / 2).await;
    a.link.set_etcd_reachable(true);
    sleep(10 * SECOND).await;
    assert!(a.ownership.owns(&topic) && a.host.0.lock().lost_leases == 0);

    a.host.0.lock().hung = Some(Vec::new());
    a.link.set_etcd_reachable(false);
    assert_eq!(
        timeout(6 * SECOND, async {
            while !b.open(&topic).await {
                sleep(SECOND / 100).await;
            }
        })
        .await,
        Ok(())
    );
    assert!(!a.ownership.is_member() && a.host.loaded_topics().is_empty());
    assert_eq!(a.host.0.lock().lost_leases, 1);

    a.link.set_etcd_reachable(true);
    sleep(3 * SECOND).await;
    assert!(!b.host.loaded_topics().contains(&topic) && a.open(&topic).await);
}

#[tokio::test(start_paused = true)]
async fn a_restarted_broker_waits_for_its_previous_lease() {
    let engines = MemoryEngines::new();
    let (a, _b, topic) = pair(&engines).await;
    drop(a);
    let died = Instant::now();
    let a = Node::join(&engines, "a").await;
    assert!((4 * SECOND..6 * SECOND).contains(&died.elapsed()));
    assert!(a.open(&topic).await);
}

#[tokio::test(start_paused = true)]
async fn a_broker_rejoins_if_its_key_is_deleted() {
    let engines = MemoryEngines::new();
    let (a, _b, topic) = pair(&engines).await;
    engines.kv.txn(Txn::always(vec![Op::DeletePrefix("broker/".to_owned())])).await.unwrap();
    sleep(2 * SECOND).await;
    assert_eq!(a.host.0.lock().lost_leases, 1);
    assert!(a.open(&topic).await);
}

#[tokio::test(start_paused = true)]
async fn a_delayed_reply_does_not_restore_a_claim() {
    let (mut state, lease) = (State::default(), LeaseId(1));
    let claim = Claim { bundle: Bundle(7), lease, revision: 10, record: OwnerRecord::default() };
    state.start_session(lease, Instant::now() + SECOND, View::default());
    assert!(state.adopt(claim));
    state.release(claim.bundle);
    assert!(!state.adopt(claim));
    assert!(state.adopt(Claim { revision: 13, ..claim }));
    sleep(SECOND).await;
    assert!(!state.owns(claim.bundle));
    state.start_session(LeaseId(2), Instant::now() + SECOND, View::default());
    assert!(!state.adopt(Claim { revision: 14, ..claim }));
}
