//! Cuts the power of a cluster's nodes while clients write, and checks every confirmed write on every node.
//!
//! `FOLIO_SEEDS=n` runs `n` seeds, and `FOLIO_SEED=n` runs one. A seed chooses the faults, but threads and election
//! timers are real, so two runs of a seed differ.

mod clients;
mod cluster;
mod events;

use std::cell::Cell;
use std::time::Duration;
use std::{env, panic};

use folio_openraft_example::Put;
use openraft::LogIdOptionExt;
use tokio::time::{sleep, timeout};

use self::clients::Clients;
use self::cluster::{Cluster, MEMBERS};
use self::events::{Event, Events};

const DEFAULT_SEEDS: u64 = 2;
/// The last seed repeats its scenarios until every kind of event has happened, because some kinds depend on timing.
const MAX_ROUNDS: usize = 20;

thread_local! {
    /// Whether a task of this thread's runtime has panicked. Tokio catches the panic, and a restart would hide it.
    static HAS_PANICKED: Cell<bool> = const { Cell::new(false) };
}

#[tokio::test]
async fn confirmed_writes_survive_power_losses() {
    let number = |name| env::var(name).ok().map(|text| text.parse::<u64>().expect(name));
    let seeds = match number("FOLIO_SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..number("FOLIO_SEEDS").unwrap_or(DEFAULT_SEEDS),
    };

    let default_hook = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        HAS_PANICKED.set(true);
        default_hook(info);
    }));

    let events = Events::default();
    for seed in seeds.clone() {
        println!("FOLIO_SEED={seed}");
        let max_rounds = if seed + 1 == seeds.end { MAX_ROUNDS } else { 1 };
        run(seed, max_rounds, &events).await;
    }

    println!("{events}");
    assert_eq!(events.missing(), [], "these events never happened");
}

async fn run(seed: u64, max_rounds: usize, events: &Events) {
    let mut cluster = Cluster::start(seed, events.clone()).await;
    let clients = Clients::start(&cluster.network);
    clients.check(&cluster).await;

    for _ in 0..max_rounds {
        // Only these losses can take all copies of an entry, so they are the most frequent.
        for _ in 0..3 {
            lose_all_nodes(&mut cluster, &clients).await;
        }
        lose_leader(&mut cluster, &clients).await;
        lose_follower_until_it_needs_a_snapshot(&mut cluster, &clients).await;
        lose_isolated_leader(&mut cluster, &clients).await;

        if events.missing().is_empty() {
            break;
        }
    }

    let confirmed = clients.stop(&cluster).await;
    cluster.stop().await;
    println!("{confirmed} confirmed writes");
}

async fn lose_all_nodes(cluster: &mut Cluster, clients: &Clients) {
    cluster.cut_power(&MEMBERS, Event::ClusterLoss).await;

    // Any two nodes must have all confirmed writes, without help from the third.
    let late = cluster.choose(&MEMBERS);
    for id in cluster::others(late) {
        cluster.boot(id).await;
    }
    clients.check(cluster).await;

    cluster.boot(late).await;
    clients.check(cluster).await;
}

async fn lose_leader(cluster: &mut Cluster, clients: &Clients) {
    let leader = cluster.leader().await.id;
    cluster.cut_power(&[leader], Event::LeaderLoss).await;
    clients.check(cluster).await;

    cluster.boot(leader).await;
    clients.check(cluster).await;
}

async fn lose_follower_until_it_needs_a_snapshot(cluster: &mut Cluster, clients: &Clients) {
    let leader = cluster.leader().await.id;
    let follower = cluster.choose(&cluster::others(leader));
    cluster.cut_power(&[follower], Event::FollowerLoss).await;

    // The follower cannot have this entry. Once the others have purged it, only a snapshot can supply it.
    let missed = cluster.nodes().map(|node| node.metrics().last_log_index.unwrap()).max().unwrap() + 1;
    wait_until("a purge", async || cluster.nodes().all(|node| node.metrics().purged.next_index() > missed))
        .await;

    cluster.boot(follower).await;
    cluster.cut_power(&[follower], Event::CatchUpLoss).await;
    cluster.boot(follower).await;
    clients.check(cluster).await;
    cluster.events.record(Event::SnapshotInstall);
}

/// Leaves a leader with entries that no other node has, and that the next leader replaces.
async fn lose_isolated_leader(cluster: &mut Cluster, clients: &Clients) {
    // With more writes, the next leader would purge its log, and send a snapshot instead of conflicting entries.
    let pause = clients.pause().await;
    let leader = cluster.leader().await;
    let id = leader.id;
    cluster.network.disconnect(id);

    let write_alone = async || {
        let put = Put { key: "isolated".to_owned(), value: "never committed".to_owned(), start_index: 0 };
        let result = timeout(Duration::from_millis(2), leader.raft.client_write(put)).await;
        assert!(!matches!(result, Ok(Ok(_))), "a leader without a quorum has confirmed a write");
    };
    for _ in 0..5 {
        write_alone().await;
    }
    tokio::join!(cluster.cut_power(std::slice::from_ref(&id), Event::LeaderLoss), async {
        for _ in 0..30 {
            write_alone().await;
        }
    });

    cluster.catch_up().await;
    cluster.boot(id).await;
    cluster.catch_up().await;
    for node in cluster.nodes() {
        assert_eq!(node.state_machine.get("isolated").await, None);
    }

    drop(pause);
    clients.check(cluster).await;
}

/// Returns whether `condition` holds within `polls` checks, which are at least a millisecond apart.
///
/// Unlike a deadline, this limit stretches when the machine is loaded.
async fn holds_within(polls: usize, mut condition: impl AsyncFnMut() -> bool) -> bool {
    for _ in 0..polls {
        assert!(!HAS_PANICKED.get(), "a task has panicked");
        if condition().await {
            return true;
        }
        sleep(Duration::from_millis(1)).await;
    }
    false
}

async fn wait_until(what: &str, condition: impl AsyncFnMut() -> bool) {
    assert!(holds_within(20_000, condition).await, "gave up waiting for {what}");
}
