//! The outcomes of transactions after a repair of a damaged bucket.

use std::sync::Arc;

use super::*;
use crate::objects::Objects;

const SUBSCRIPTION: &str = "only in the journal";

/// Commits a transaction that sends "a" to `output`. Returns a copy of etcd from before it.
async fn commit_after_copy(world: &World) -> MemoryKv {
    world.begin().await.abort().await.unwrap();
    let copy = world.copy();
    let consumer = world.broker().consumer("input", SUBSCRIPTION).shared().await.unwrap();
    world.send("input", [0]).await;

    let transaction = world.begin().await;
    world.send_in(&transaction, "output", "a").await;
    consumer.acknowledge_in(&transaction, &consumer.receive().await.unwrap()).unwrap();
    transaction.commit().await.unwrap();
    copy
}

#[tokio::test(start_paused = true)]
async fn a_damaged_entry_is_reported_and_the_transactions_around_it_keep_their_outcomes() {
    const PAYLOAD: &str = "payload";

    let mut world = World::start().await;
    let copy = world.copy();
    let transaction = world.begin().await;
    world.send_in(&transaction, "output", "before").await;
    // It is too large to share a checksum with its neighbours.
    world.send("output", [PAYLOAD.repeat(300_000)]).await;
    world.send_in(&world.begin().await, "output", "after").await;

    // The span gets an index, so that only the search for transactions reads its entries.
    sleep(70 * SECOND).await;
    world.restore(&copy).await;
    let objects = Arc::clone(&world.engines.objects);
    let intact = objects.damage(PAYLOAD.as_bytes());

    let report = world.repair().await;
    assert!(report.to_string().contains(r#"1 damaged entries of "output""#), "{report}");

    for (name, contents) in intact {
        objects.put(&name, contents).await.unwrap();
    }
    let lengths: Vec<_> = world.received("output").await.iter().map(String::len).collect();
    assert_eq!(lengths, [300_000 * PAYLOAD.len()]);
}

#[tokio::test(start_paused = true)]
async fn the_entries_before_a_damaged_one_are_not_downloaded_one_by_one() {
    let world = World::start().await;
    let copy = world.copy();
    let producer = world.broker().producer("output").await.unwrap();
    let sends = (0..2_000).map(|number| producer.message(number.to_string()).send());
    futures_util::future::try_join_all(sends).await.unwrap();
    world.send("output", ["payload".repeat(300_000)]).await;

    sleep(70 * SECOND).await;
    world.restore(&copy).await;
    assert!(!world.engines.objects.damage(b"payload").is_empty());

    // Time is paused, so this limits the number of requests, each of which takes up to 10 ms.
    let report = world.try_repair(10 * SECOND).await.expect("the repair made too many requests");
    assert!(report.to_string().contains(r#"1 damaged entries of "output""#), "{report}");
}

#[tokio::test(start_paused = true)]
async fn a_commit_whose_journal_entry_is_damaged_is_reported_and_not_taken_for_an_abort() {
    // After the second wait, the span has an index, so that only the search for transactions reads its entries.
    for wait in [Duration::ZERO, 70 * SECOND] {
        let mut world = World::start().await;
        let copy = commit_after_copy(&world).await;
        sleep(wait).await;
        world.restore(&copy).await;
        assert!(!world.engines.objects.damage(SUBSCRIPTION.as_bytes()).is_empty());

        let report = world.repair().await;
        assert!(report.to_string().contains(JOURNALS), "{report}");
        assert_eq!(world.received("output").await, set(["a"]));

        // Later releases must find the mark under this name.
        let mark = b"folio.distrusted-through";
        let stored = world.engines.kv.contents();
        assert!(stored.iter().any(|found| found.value.windows(mark.len()).any(|bytes| bytes == mark)));

        world.repair_again().await;
        assert_eq!(world.received("output").await, set(["a"]));
    }
}

#[tokio::test(start_paused = true)]
async fn a_commit_in_an_unreadable_object_is_reported_and_not_taken_for_an_abort() {
    for is_missing in [false, true] {
        let mut world = World::start().await;
        let copy = commit_after_copy(&world).await;
        world.send("other", [0]).await;
        world.restore(&copy).await;

        let objects = &world.engines.objects;
        for (name, _) in objects.damage(SUBSCRIPTION.as_bytes()) {
            if is_missing {
                objects.delete(vec![name]).await.unwrap();
            } else {
                objects.put(&name, "damaged".into()).await.unwrap();
            }
        }

        let report = world.try_repair(HOUR).await.unwrap();
        assert!(report.to_string().contains("missing or damaged object"), "{report}");

        // An operator who sees the loss may well start again.
        world.restore(&copy).await;
        let report = world.repair().await;
        assert!(report.to_string().contains("missing or damaged object"), "{report}");
        assert_eq!(world.received("output").await, set(["a"]));
    }
}

#[tokio::test(start_paused = true)]
async fn a_commit_in_a_lost_span_is_reported_and_not_taken_for_an_abort() {
    let mut world = World::start().await;
    world.begin().await.abort().await.unwrap();
    let copy = world.copy();
    let consumer = world.broker().consumer("input", SUBSCRIPTION).shared().await.unwrap();
    world.send("input", [0]).await;

    // A span lasts a minute, so the commit is alone in the second one.
    sleep(50 * SECOND).await;
    let transaction = world.begin().await;
    world.send_in(&transaction, "output", "a").await;
    consumer.acknowledge_in(&transaction, &consumer.receive().await.unwrap()).unwrap();
    sleep(20 * SECOND).await;
    transaction.commit().await.unwrap();

    // The third span has no index, which would name the journal.
    sleep(130 * SECOND).await;
    world.send("other", [0]).await;
    world.restore(&copy).await;
    let objects = &world.engines.objects;
    let mut lost: Vec<_> = objects.contents().into_keys().collect();
    lost.retain(|name| name.ends_with("/spans/0000000000000001.pack"));
    assert_eq!(lost.len(), 1);
    objects.delete(lost).await.unwrap();

    let report = world.repair().await;
    assert!(report.to_string().contains("1 missing spans"), "{report}");
    assert_eq!(world.received("output").await, set(["a"]));
}
