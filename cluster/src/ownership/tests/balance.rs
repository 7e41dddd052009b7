//! Topics that move on request, because of load, or because their broker cannot reach the bucket.

use tokio::time::sleep;

use super::{Node, SECOND, other, topics};
use crate::ownership::{JoinOptions, Owner};
use crate::test_util::MemoryEngines;

async fn three(engines: &MemoryEngines) -> [Node; 3] {
    [Node::join(engines, "a").await, Node::join(engines, "b").await, Node::join(engines, "c").await]
}

#[tokio::test(start_paused = true)]
async fn a_transferred_topic_stays_until_its_broker_leaves() {
    let engines = MemoryEngines::new();
    let [a, mut b, c] = three(&engines).await;
    let moved = a.open_all(300).await;
    c.ownership.transfer(&moved, Some("b")).await.unwrap();
    assert_eq!(a.host.0.lock().open.len(), 0);
    let _newcomer = Node::join(&engines, "d").await;
    sleep(60 * SECOND).await;
    for topic in &moved {
        assert_eq!(a.lookup(topic).await, other("b"));
        assert!(b.open(topic).await && !a.open(topic).await);
    }

    b.ownership.transfer(&moved[..1], None).await.unwrap();
    assert_ne!(b.lookup(&moved[0]).await, Owner::This);
    b.leave().await.unwrap();
    assert!(a.open_all(300).await.len() > moved.len() / 2);
    let error = a.ownership.transfer(&moved, Some("b")).await.unwrap_err();
    assert!(error.to_string().contains("no live broker has the address b"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn the_destination_gets_a_topic_only_after_it_has_been_unloaded() {
    let engines = MemoryEngines::new();
    let [a, b, _c] = three(&engines).await;
    let moved = a.open_all(10).await;
    a.host.0.lock().hung = Some(Vec::new());
    let finish_unloading = async {
        sleep(3 * SECOND).await;
        assert!(!b.open(&moved[0]).await);
        let mut hung = a.host.0.lock().hung.take().unwrap();
        hung.pop().unwrap().complete(Ok(()));
        assert!(hung.is_empty());
    };
    tokio::join!(b.ownership.transfer(&moved[..1], Some("b")), finish_unloading).0.unwrap();
    assert!(b.open(&moved[0]).await);
}

/// Opens `busy` wherever they are, every 5 seconds. Returns how many each broker has, and the number of moves.
async fn serve(nodes: &[Node], busy: &[String], seconds: u32) -> (Vec<usize>, usize) {
    let (mut owners, mut moves) = (vec![0; busy.len()], 0);
    for _ in 0..seconds / 5 {
        for (topic, owner) in busy.iter().zip(&mut owners) {
            for (index, node) in nodes.iter().enumerate() {
                if node.open(topic).await {
                    moves += usize::from(std::mem::replace(owner, index) != index);
                }
            }
        }
        sleep(5 * SECOND).await;
    }
    let mut counts = vec![0; nodes.len()];
    for owner in owners {
        counts[owner] += 1;
    }
    (counts, moves)
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn busy_topics_spread_out_once_if_shedding_is_on() {
    for (sheds, expected) in [(true, (vec![2, 2, 2], 4)), (false, (vec![6, 0, 0], 0))] {
        let engines = MemoryEngines::new();
        let mut nodes = [(); 3].map(|()| Node::new(&engines));
        for (node, address) in nodes.iter_mut().zip(["a", "b", "c"]) {
            node.host.0.lock().load = 1_000;
            node.try_join(JoinOptions::new(address).shed_load(sheds)).await.unwrap();
        }
        let mut busy = Vec::new();
        for topic in topics(100) {
            if busy.len() < 6 && nodes[0].open(&topic).await {
                busy.push(topic);
            }
        }
        assert_eq!(serve(&nodes, &busy, 20).await.1, 0, "a short burst moves nothing");

        nodes[0].host.0.lock().suspends_shedding = true;
        assert_eq!(serve(&nodes, &busy, 200).await.1, 0);
        nodes[0].host.0.lock().suspends_shedding = false;
        assert_eq!(serve(&nodes, &busy, 800).await, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_broker_without_the_bucket_gives_its_topics_up_until_it_is_back() {
    let engines = MemoryEngines::new();
    let [a, b, _c] = three(&engines).await;
    let topic = a.open_all(10).await.remove(0);
    a.link.set_bucket_reachable(false);
    sleep(15 * SECOND).await;
    assert_eq!(a.host.0.lock().open.len(), 0);
    assert_ne!(b.lookup(&topic).await, other("a"));
    sleep(60 * SECOND).await;
    assert!(!a.open(&topic).await);
    a.link.set_bucket_reachable(true);
    sleep(10 * SECOND).await;
    assert!(a.open(&topic).await);
    assert_eq!(a.host.0.lock().lost_leases, 1);
}

#[tokio::test(start_paused = true)]
async fn nothing_moves_while_no_broker_reaches_the_bucket() {
    let engines = MemoryEngines::new();
    let nodes = three(&engines).await;
    for is_reachable in [false, true] {
        for node in &nodes {
            node.link.set_bucket_reachable(is_reachable);
        }
        sleep(60 * SECOND).await;
    }
    assert_eq!(nodes.map(|node| node.host.0.lock().lost_leases), [0; 3]);
}

#[tokio::test(start_paused = true)]
async fn a_repair_finds_a_running_broker_through_the_bucket() {
    let engines = MemoryEngines::new();
    let mut node = Node::join(&engines, "a").await;
    crate::repair::call_roll(&*engines.objects).await.unwrap_err();
    node.leave().await.unwrap();
    crate::repair::call_roll(&*engines.objects).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn the_metadata_store_counts_each_takeover_of_a_bundle_once() {
    let engines = MemoryEngines::new();
    let a = Node::join(&engines, "a").await;
    let moved = a.open_all(1).await;
    assert_eq!(a.metadata.takeovers(), 1);

    let b = Node::join(&engines, "b").await;
    a.ownership.transfer(&moved, Some("b")).await.unwrap();
    assert!(b.open(&moved[0]).await);
    let before = a.metadata.takeovers();

    b.ownership.transfer(&moved, Some("a")).await.unwrap();
    assert!(a.open(&moved[0]).await);
    assert_eq!(a.metadata.takeovers(), before + 1);

    // The periodic check of the claims reads this one again.
    sleep(200 * SECOND).await;
    assert_eq!(a.metadata.takeovers(), before + 1);
}
