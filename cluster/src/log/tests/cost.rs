//! The number of requests that reading, recovering and collecting slow topics takes.

use futures_util::future::join_all;

use super::*;
use crate::test_util::Faults;

/// Starts a node that has written small entries to 20 ledgers, in `objects` shared objects.
async fn slow_topics(engines: &MemoryEngines, objects: i64) -> Node {
    let node = Node::start(engines);
    for ledger in 0..20 {
        node.create(ledger).await;
    }
    for entry in 0..objects {
        let append = |ledger| {
            let append = Append { ledger, epoch: 1, first: entry, entries: vec![vec![7; 100].into()] };
            ask(|done| node.log.append(append, done))
        };
        assert!(join_all((0..20).map(append)).await.iter().all(Result::is_ok));
    }
    node
}

/// Reads a ledger from `first` to `end`.
async fn replay(node: &Node, ledger: i64, mut first: i64, end: i64) {
    while first < end {
        first += i64::try_from(node.read(ledger, first).await.unwrap().len()).unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_topic_is_replayed_from_a_few_packs() {
    let engines = MemoryEngines::new();
    let _writer = slow_topics(&engines, 600).await;
    collections(2).await;
    let reader = Node::start(&engines);
    replay(&reader, 7, 0, 600).await;
    assert!(reader.link.requests().gets <= 10);
}

#[tokio::test(start_paused = true)]
async fn recovering_topics_share_their_requests() {
    let engines = MemoryEngines::new();
    slow_topics(&engines, 160).await.set_reachable(false);
    let heir = Node::start(&engines);
    heir.link.set_faults(Faults { latency: Duration::from_millis(20), ..Faults::default() });
    let take_over = async |ledger| {
        assert_eq!(heir.recover(ledger).await, Ok(159));
        replay(&heir, ledger, 0, 160).await;
    };
    join_all((0..20).map(take_over)).await;
    let gets = heir.link.requests().gets;
    assert!(gets <= 20 * 10, "{gets}");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn collecting_costs_no_more_after_a_week_of_retention() {
    const TOPICS: i64 = 10;
    const HOURS: i64 = 7 * 24;
    // A second stands for ten minutes.
    let interval = Duration::from_secs(1);
    let options =
        LogOptions { collect_interval: interval, backup_interval: Duration::ZERO, ..LogOptions::default() };
    let engines = MemoryEngines::new();
    let node = Node::with_options(&engines, options);
    let mut costs = Vec::new();
    // Each topic gets a new ledger every hour, and loses its oldest after a week.
    for hour in 0..HOURS + 12 {
        let ledgers = hour * TOPICS..(hour + 1) * TOPICS;
        for ledger in ledgers.clone() {
            node.create(ledger).await;
        }
        for entry in 0..3 {
            node.fill(ledgers.clone(), entry..entry + 1).await;
            sleep(interval * 2).await;
        }
        for ledger in ledgers {
            node.close(ledger).await.unwrap();
            if hour >= HOURS {
                node.delete(ledger - HOURS * TOPICS).await;
            }
        }
        let requests = node.link.requests();
        costs.push(requests.etcd + requests.keys + requests.gets + requests.listed);
    }
    let (first, last): (usize, usize) = (costs[..12].iter().sum(), costs[costs.len() - 12..].iter().sum());
    println!("requests, keys and listed names in 12 hours: {first} at first, {last} after a week");
    // The deletions add a little. Reading each row once would double it.
    assert!(last < first + first / 2, "{first} and {last}");
    collections(1).await;
    assert_eq!(objects(&engines).len(), usize::try_from(3 * HOURS).unwrap());
}
