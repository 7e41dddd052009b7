//! The commits and the bytes that transactions cost etcd.

use folio_broker::ErrorKind;
use tokio::time::Instant;

use super::*;

/// Acknowledges `message` in `transaction`, and waits until that is stored.
async fn hold(consumer: &Consumer, transaction: &Transaction, message: &Received) {
    consumer.acknowledge_in(transaction, message).unwrap();
    sleep(Duration::from_millis(2)).await;
}

/// Returns a consumer of `count` messages, and those messages.
async fn backlog(world: &World, count: usize) -> (Consumer, Vec<Received>) {
    let consumer = world.consumer("input").await;
    world.send("input", 0..count).await;
    let messages = available(&consumer).await;
    (consumer, messages)
}

#[tokio::test(start_paused = true)]
async fn a_transaction_with_a_send_and_an_acknowledgement_takes_eight_commits() {
    const COUNT: usize = 200;
    let world = World::start().await;
    let (consumer, messages) = backlog(&world, COUNT).await;
    let producer = world.broker().producer("output").await.unwrap();
    // The broker saves enough PUTs for all transactions.
    sleep(60 * SECOND).await;

    world.node.link.requests();
    for message in &messages {
        let transaction = world.begin().await;
        producer.message("output").transaction(&transaction).send().await.unwrap();
        hold(&consumer, &transaction, message).await;
        transaction.commit().await.unwrap();
    }
    sleep(2 * SECOND).await;

    let requests = world.node.link.requests();
    println!("{COUNT} transactions: {requests:?}");
    assert!(requests.commits <= 8 * COUNT + COUNT / 4, "{requests:?}");
    assert_eq!(consumer.backlog().await.unwrap(), 0);
}

#[tokio::test(start_paused = true)]
async fn scattered_acknowledgements_cost_a_fraction_of_their_holds_and_survive_a_crash() {
    for (count, max_bytes_each) in [(40, 250), (2_000, 400)] {
        let mut world = World::start().await;
        let (consumer, messages) = backlog(&world, count).await;
        let transaction = world.begin().await;

        world.node.link.requests();
        for message in messages.iter().step_by(2) {
            hold(&consumer, &transaction, message).await;
        }
        let bytes_each = world.node.link.requests().written_bytes / (count / 2);
        println!("{} acknowledgements: {bytes_each} bytes each", count / 2);
        assert!(bytes_each <= max_bytes_each);

        // The second owner is killed too, before the subscription's cursor has been written.
        let free: BTreeSet<_> = messages.iter().skip(1).step_by(2).map(text).collect();
        for _ in 0..2 {
            world.replace_broker().await;
            assert_eq!(world.received("input").await, free);
            world.send_in(&world.begin().await, "input", "aborted").await;
            sleep(SECOND).await;
        }
        world.broker().coordinator().commit(transaction.id()).await.unwrap();
        sleep(2 * SECOND).await;

        world.replace_broker().await;
        assert_eq!(world.received("input").await, free);
    }
}

#[tokio::test(start_paused = true)]
async fn beside_an_earlier_release_each_acknowledgement_is_in_the_cursor() {
    let world = World::start().await;
    let (consumer, messages) = backlog(&world, 400).await;
    world.add_earlier_release().await;

    let transaction = world.begin().await;
    for message in messages.iter().step_by(2) {
        hold(&consumer, &transaction, message).await;
    }

    let stored = world.broker().stored_topic("input").await.unwrap().unwrap();
    let hold = &stored.subscriptions[0].0.properties[&format!("folio.hold.{}.", transaction.id())];
    assert!(hold.ends_with(" 396 398"), "{hold}");
}

#[tokio::test(start_paused = true)]
async fn a_seek_voids_the_acknowledgements_that_the_topic_has_stored() {
    let mut world = World::start().await;
    drop(world.broker().consumer("input", "other").await.unwrap());
    let (consumer, messages) = backlog(&world, 400).await;
    let transaction = world.begin().await;
    for message in messages.iter().step_by(2) {
        hold(&consumer, &transaction, message).await;
    }

    transaction.commit().await.unwrap();
    consumer.seek(Position::EARLIEST).await.unwrap();
    world.replace_broker().await;
    assert_eq!(world.received("input").await.len(), 400);
}

#[tokio::test(start_paused = true)]
async fn an_endless_load_writes_less_than_half_of_the_quota_in_ten_minutes() {
    const QUOTA_BYTES: usize = 2 << 20;
    let options = LogOptions { etcd_quota_bytes: QUOTA_BYTES as u64, ..LogOptions::default() };
    let world = World::with_options(options).await;
    let owner = "o".repeat(1_000);
    let coordinator = world.broker().coordinator();

    let started_at = Instant::now();
    let mut committed = 0;
    while started_at.elapsed() < 600 * SECOND && committed < 1_000 {
        let id = coordinator.begin(HOUR, &owner).await.unwrap();
        coordinator.commit(id).await.unwrap();
        committed += 1;
    }
    let written = world.node.link.requests().written_bytes;
    assert!((QUOTA_BYTES / 4..QUOTA_BYTES / 2).contains(&written), "{written} bytes for {committed}");

    // What would wait for long is refused, but an open transaction can still end.
    sleep(10 * SECOND).await;
    let open = coordinator.begin(HOUR, &"o".repeat(60_000)).await.unwrap();
    let refusal = coordinator.begin(HOUR, &owner).await.unwrap_err();
    assert!(refusal.kind() == ErrorKind::LimitExceeded && refusal.is_retryable(), "{refusal}");

    coordinator.commit(open).await.unwrap();
    sleep(200 * SECOND).await;
    coordinator.begin(HOUR, &owner).await.unwrap();
}
