//! Replication between brokers with real threads and files, through kills, repairs and restores.

use folio_broker::client::wait;
use folio_broker::{RemoteOptions, RemoteState, ReplicationError, Topic};
use folio_test_support::wait_until;

use crate::node::{BILLING, Node, ORDERS, numbers};
use crate::store::Store;

fn connect(us: &Node, eu: &Node) -> Topic {
    us.broker().register_cluster("eu", eu.broker().connector());
    let topic = us.topic(ORDERS).unwrap();
    wait(topic.add_remote(RemoteOptions::geo("us", "eu"))).unwrap();
    topic
}

fn wait_for_replication(topic: &Topic) {
    wait_until("the backlog is replicated", || topic.remote("eu").unwrap().backlog == 0);
}

fn destination(store: &Store) -> Node {
    let node = store.start();
    drop(node.subscribe(ORDERS, BILLING));
    node
}

#[test]
fn entries_that_are_sent_again_after_both_brokers_are_killed_are_stored_once() {
    let (us_store, eu_store) = (Store::new(), Store::new());
    let (us, eu) = (us_store.start(), destination(&eu_store));
    let topic = connect(&us, &eu);
    wait(topic.pause_remote("eu")).unwrap();
    us.publish(ORDERS, 0..30);
    // The source is killed before it has persisted any acknowledgement.
    let killed_us = us_store.copy();
    wait(topic.resume_remote("eu")).unwrap();
    wait_for_replication(&topic);
    let killed_eu = eu_store.copy();
    drop((topic, us, eu));

    let (us, eu) = (killed_us.start(), killed_eu.start());
    let topic = connect(&us, &eu);
    wait(topic.resume_remote("eu")).unwrap();
    us.publish(ORDERS, 30..40);
    wait_for_replication(&topic);
    assert_eq!((eu.drain(ORDERS), eu.topic(ORDERS).unwrap().statistics().duplicates), (numbers(0..40), 30));
}

/// A repair closes the gap of a lost entry, so later entries move to positions that were already sent.
#[test]
fn repaired_source_loses_nothing_to_deduplication() {
    let (us_store, eu_store) = (Store::new(), Store::new());
    let (us, eu) = (us_store.start(), destination(&eu_store));
    let topic = connect(&us, &eu);
    us.publish(ORDERS, 0..10);
    wait_for_replication(&topic);
    wait(topic.pause_remote("eu")).unwrap();
    us.publish(ORDERS, 10..20);
    drop((topic, us));
    us_store.damage("message 000003");
    let (repaired, _) = us_store.repair();

    let us = repaired.start();
    let topic = connect(&us, &eu);
    wait(topic.resume_remote("eu")).unwrap();
    wait_for_replication(&topic);
    assert_eq!(eu.drain(ORDERS), numbers(0..20));
}

/// The restored source allocates ledger IDs that the destination has already seen.
#[test]
fn source_that_is_restored_from_a_backup_loses_nothing_to_deduplication() {
    let (us_store, eu_store) = (Store::new(), Store::new());
    let eu = destination(&eu_store);
    let replicate = |store: &Store, numbers| {
        let us = store.start();
        us.publish(ORDERS, numbers);
        let topic = connect(&us, &eu);
        wait_for_replication(&topic);
        topic.remote("eu").unwrap().last_error
    };
    replicate(&us_store, 0..5);
    let backup = us_store.copy();
    assert_ne!(replicate(&us_store, 5..10), Some(ReplicationError::Diverged));
    assert_eq!(replicate(&backup, 10..20), Some(ReplicationError::Diverged));
    assert_eq!(eu.drain(ORDERS), numbers(0..20));
}

#[test]
fn restored_source_loses_nothing_however_often_it_restarts_before_it_connects() {
    for is_repaired in [false, true] {
        let (us_store, eu_store) = (Store::new(), Store::new());
        let eu = destination(&eu_store);
        let replicate = |store: &Store, numbers| {
            let us = store.start();
            us.publish(ORDERS, numbers);
            wait_for_replication(&connect(&us, &eu));
        };
        // Repairs of equal stores give the topic the same ID, and so the same stream.
        let reopen = |store: &Store| if is_repaired { store.repair().0 } else { store.copy() };
        replicate(&us_store, 0..5);
        replicate(&reopen(&us_store), 5..15);
        let restored = reopen(&us_store);
        for numbers in [15..20, 20..25] {
            restored.start().publish(ORDERS, numbers);
        }
        replicate(&restored, 25..30);
        assert_eq!(eu.drain(ORDERS), numbers(0..30));
    }
}

#[test]
fn restored_destination_receives_its_lost_entries_and_all_later_ones() {
    let (us_store, eu_store) = (Store::new(), Store::new());
    let us = us_store.start();
    let replicate = |store: &Store, numbers| {
        let eu = destination(store);
        let topic = connect(&us, &eu);
        us.publish(ORDERS, numbers);
        wait_for_replication(&topic);
    };
    replicate(&eu_store, 0..5);
    let backup = eu_store.copy();
    replicate(&eu_store, 5..10);
    replicate(&backup, 10..15);
    assert_eq!(backup.start().drain(ORDERS), numbers(0..15));
}

#[test]
fn replication_cursors_do_not_count_as_consumers_of_rescued_entries() {
    let (us_store, eu_store) = (Store::new(), Store::new());
    let us = us_store.start();
    drop(eu_store.start().topic(ORDERS));
    let eu = eu_store.start();
    let topic = connect(&us, &eu);
    wait_until("the remote is connected", || eu.topic(ORDERS).unwrap().statistics().producers.len() == 1);
    drop(eu);
    let older_metadata = std::fs::read(eu_store.metadata()).unwrap();
    let eu = destination(&eu_store);
    connect(&us, &eu);
    us.publish(ORDERS, 0..10);
    wait_for_replication(&topic);
    drop(eu);
    std::fs::write(eu_store.metadata(), older_metadata).unwrap();
    let (repaired, _) = eu_store.repair();

    // Moves both the cursor of the source positions and that of a new remote past all entries.
    let eu = repaired.start();
    connect(&us, &eu);
    wait_until("the remote is connected", || topic.remote("eu").unwrap().state == RemoteState::Connected);
    eu.broker().register_cluster("us", us.broker().connector());
    let rescued = eu.topic(ORDERS).unwrap();
    wait(rescued.add_remote(RemoteOptions::geo("eu", "us"))).unwrap();
    wait_until("the entries are skipped", || rescued.remote("us").unwrap().backlog == 0);
    drop((rescued, eu));
    drop(repaired.start().topic(ORDERS));
    assert_eq!(repaired.start().drain(ORDERS), numbers(0..10));
}
