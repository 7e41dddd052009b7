//! The reasons that need a store that fails or hangs, which a server cannot be given.

use folio_broker::ledger::detach;
use folio_broker::ledger::storage::{MemoryMetadata, StoreError};
use folio_broker::ledger::unstable::{Fault, FaultyStores, Op};
use folio_broker::{
    Batch, Broker, BrokerOptions, Consumer, ConsumerHandle, ConsumerOptions, SubscriptionOptions,
    SubscriptionType, WriteStatus, wait,
};
use folio_test_support::wait_until;

use super::*;

const ENTRY_OPS: &[Op] = &[Op::Append, Op::Read];

fn broker_on_faulty_log(options: BrokerOptions) -> (FaultyStores, Broker) {
    let store = FaultyStores::default();
    let broker =
        Broker::builder().options(options).with_stores(store.clone(), MemoryMetadata::new()).unwrap();
    (store, broker)
}

fn disk_failure() -> Fault {
    Fault::Fail(StoreError::Failed("the disk is gone".into()))
}

struct Idle;

impl Consumer for Idle {
    fn deliver(&self, _: Batch<'_>) -> WriteStatus {
        WriteStatus::On
    }
}

/// Returns a consumer without permits, whose only message is not cached.
fn consumer(broker: &Broker) -> ConsumerHandle {
    let subscribe = || {
        let (topic, options) =
            (wait(broker.create_topic("t")).unwrap(), SubscriptionOptions::new(SubscriptionType::Shared));
        wait(topic.subscribe("s", options)).unwrap()
    };
    subscribe();
    wait(wait(broker.producer("t")).unwrap().message("message").send()).unwrap();
    wait(broker.unload_topic("t")).unwrap();
    subscribe().consumer(ConsumerOptions::default(), Idle).unwrap()
}

#[track_caller]
fn assert_appears(stalls: impl Fn() -> Vec<Stall>, code: &str, text: &str) {
    wait_until(code, || stalls().iter().any(|stall| stall.code == code));
    assert!(
        stalls().iter().any(|stall| stall.code == code && stall.message.contains(text)),
        "{:?}",
        stalls()
    );
}

#[test]
fn failed_and_slow_reads_are_reported_until_one_succeeds() {
    for (fault, code, text) in [
        (disk_failure(), "readFailed", "the disk is gone"),
        (Fault::Stall, "slowRead", "has not completed after "),
    ] {
        let (store, broker) = broker_on_faulty_log(BrokerOptions::default());
        let consumer = consumer(&broker);
        let stalls = || of_subscription(consumer.subscription(), 1, true, &Keys::new());
        store.inject_always(ENTRY_OPS, &fault);
        consumer.flow(1);
        assert_appears(stalls, code, text);
        store.heal();
        consumer.flow(1);
        wait_until("the reason has ended", || stalls().is_empty());
    }
}

#[test]
fn a_failed_write_is_reported_until_one_succeeds() {
    let (store, broker) = broker_on_faulty_log(BrokerOptions::default());
    let (producer, topic) = (wait(broker.producer("t")).unwrap(), wait(broker.create_topic("t")).unwrap());
    store.inject_always(ENTRY_OPS, &disk_failure());
    detach(async move { drop(producer.message("message").send().await) });
    assert_appears(|| of_producers(&topic), "writeFailed", "the disk is gone");
    store.heal();
    wait_until("the message is stored", || topic.statistics().messages == 1);
    assert_eq!(of_producers(&topic), []);
}

#[test]
fn a_hanging_write_and_the_full_buffer_are_reported() {
    let (store, broker) =
        broker_on_faulty_log(BrokerOptions { max_publish_bytes: Some(1_000), ..BrokerOptions::default() });
    let (producer, topic) = (wait(broker.producer("t")).unwrap(), wait(broker.create_topic("t")).unwrap());
    store.inject_always(ENTRY_OPS, &Fault::Stall);
    detach(async move { drop(producer.message(vec![0; 5_000]).send().await) });
    assert_appears(|| of_producers(&topic), "slowWrite", "with 1 entry in flight");
    assert_appears(|| of_producers(&topic), "publishBufferFull", "the 1,000 bytes of");
    store.heal();
    wait_until("the message is stored", || topic.statistics().messages == 1);
    wait_until("the reasons have ended", || of_producers(&topic).is_empty());
}

#[test]
fn an_unreadable_cursor_is_reported_instead_of_its_missing_consumer() {
    let (_, broker) = broker_on_faulty_log(BrokerOptions::default());
    drop(consumer(&broker));
    let mut cursor = wait(broker.create_topic("t")).unwrap().ledger().cursors().remove(0);
    assert_eq!(of_unused(&cursor)[0].code, "noConsumer");
    cursor.error = Some(CursorError::Damaged { safe: cursor.mark_deleted });
    assert_appears(|| of_unused(&cursor), "cursorUnreadable", "stored position cannot be read: ");
}
