//! What a repair does with a message that was uploaded, but not committed, when its broker died.

use super::*;

impl World {
    /// Sends "first" to `output`, and replaces the broker during the commit of "debris".
    async fn crash_while_sending(&mut self, transaction: Option<&Transaction>) {
        let producer = self.broker().producer("output").await.unwrap();
        let send = |payload: &'static str| match transaction {
            Some(transaction) => producer.message(payload).transaction(transaction).send(),
            None => producer.message(payload).send(),
        };

        send("first").await.unwrap();
        self.node.link.set_etcd_reachable(false);
        assert!(timeout(SECOND, send("debris")).await.is_err());
        self.replace_broker().await;
    }

    /// Repairs the cluster with its current etcd, once the dead broker's objects have been collected.
    async fn repair_current(&mut self) -> RepairReport {
        sleep(600 * SECOND).await;
        self.restore(&self.copy()).await;
        self.repair().await
    }

    async fn assert_set_aside(&self, report: &RepairReport) {
        let topic = report.held.iter().find(|name| name.starts_with("lost+found-")).unwrap();
        assert_eq!(self.received(topic).await, set(["debris"]));
    }
}

#[tokio::test(start_paused = true)]
async fn debris_returns_to_its_topic() {
    let mut world = World::start().await;
    drop(world.consumer("output").await);
    world.crash_while_sending(None).await;
    assert_eq!(world.received("output").await, set(["first"]));

    assert_eq!(world.repair_current().await.held, ["output"]);
    assert_eq!(world.received("output").await, set(["first", "debris"]));
}

#[tokio::test(start_paused = true)]
async fn debris_stays_aborted_although_its_topic_has_forgotten_the_transaction() {
    let mut world = World::start().await;
    drop(world.consumer("output").await);
    let transaction = world.broker().transaction_with_timeout(20 * SECOND).await.unwrap();
    world.crash_while_sending(Some(&transaction)).await;

    // Each load begins a ledger, so that those from before the abort are trimmed.
    for round in 0..3 {
        world.send("output", [round]).await;
        let consumer = world.consumer("output").await;
        consumer.acknowledge(&consumer.receive().await.unwrap()).unwrap();
        sleep(600 * SECOND).await;
        drop(consumer);
        world.broker().unload_topic("output").await.unwrap();
    }

    let report = world.repair_current().await;
    assert!(!mentions_transactions(&report), "{report}");
    world.send("output", ["last"]).await;
    assert_eq!(world.received("output").await, set(["last"]));
}

#[tokio::test(start_paused = true)]
async fn debris_does_not_reopen_a_terminated_topic() {
    let mut world = World::start().await;
    world.crash_while_sending(None).await;
    world.broker().terminate_topic("output").await.unwrap();

    let report = world.repair_current().await;
    let late = async { world.broker().producer("output").await?.message("late").send().await };
    let refusal = late.await.unwrap_err().to_string();
    assert!(refusal.contains("terminated"), "{refusal}");
    world.assert_set_aside(&report).await;
}

#[tokio::test(start_paused = true)]
async fn debris_does_not_enter_a_later_topic_of_the_same_name() {
    let mut world = World::start().await;
    world.crash_while_sending(None).await;
    world.broker().force_delete_topic("output").await.unwrap();
    drop(world.consumer("output").await);
    world.send("output", ["new"]).await;

    let report = world.repair_current().await;
    assert_eq!(world.received("output").await, set(["new"]));
    world.assert_set_aside(&report).await;
}

#[tokio::test(start_paused = true)]
async fn debris_does_not_enter_a_later_topic_that_etcd_has_forgotten() {
    let mut world = World::start().await;
    world.crash_while_sending(None).await;
    world.broker().force_delete_topic("output").await.unwrap();
    let copy = world.copy();
    world.send("output", ["new"]).await;

    world.restore(&copy).await;
    let report = world.repair().await;
    assert_eq!(world.received("output").await, set(["new"]));
    world.assert_set_aside(&report).await;
}
