//! The reasons that need a store that fails or hangs, which a server cannot be given.

use std::sync::Arc;

use bytes::Bytes;
use folio_broker::ledger::storage::{
    Append, Appended, Done, LogStorage, MemoryMetadata, MemoryStorage, ReadLimits, StoreError,
};
use folio_broker::ledger::{ask, detach};
use folio_broker::{
    Batch, Broker, BrokerOptions, Consumer, ConsumerHandle, ConsumerOptions, SubscriptionOptions,
    SubscriptionType, WriteStatus, wait,
};
use folio_sync::Mutex;
use folio_test_support::{forward_log_storage, wait_until};

use super::*;

type Request = Box<dyn FnOnce() + Send>;

#[derive(Default)]
struct Faults {
    fails: bool,
    /// The reads and appends that hang, or `None` if they do not.
    held: Option<Vec<Request>>,
}

#[derive(Clone)]
struct Store(Arc<MemoryStorage>, Arc<Mutex<Faults>>);

impl Store {
    fn broker(options: BrokerOptions) -> (Self, Broker) {
        let store = Self(Arc::new(MemoryStorage::new()), Arc::default());
        (store.clone(), Broker::builder().options(options).with_stores(store, MemoryMetadata::new()).unwrap())
    }

    fn run<T: Send + 'static>(
        &self,
        done: Done<T>,
        call: impl FnOnce(&MemoryStorage, Done<T>) + Send + 'static,
    ) {
        let (inner, mut faults) = (Arc::clone(&self.0), self.1.lock());
        if let Some(held) = &mut faults.held {
            return held.push(Box::new(move || call(&inner, done)));
        }
        let fails = faults.fails;
        drop(faults);
        if fails {
            done.complete(Err(StoreError::Failed("the disk is gone".into())));
        } else {
            call(&inner, done);
        }
    }

    fn recover(&self) {
        let faults = std::mem::take(&mut *self.1.lock());
        faults.held.into_iter().flatten().for_each(|request| request());
    }
}

impl LogStorage for Store {
    forward_log_storage!(self.0 => capabilities, create, last_confirmed, close, recover, delete, list);

    fn append(&self, append: Append, done: Done<Appended>) {
        self.run(done, |inner, done| inner.append(append, done));
    }

    fn read(&self, ledger: i64, first: i64, limits: ReadLimits, done: Done<Vec<Bytes>>) {
        self.run(done, move |inner, done| inner.read(ledger, first, limits, done));
    }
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
        wait(ask(|done| topic.subscribe("s", options, done))).unwrap()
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
    for (faults, code, text) in [
        (Faults { fails: true, held: None }, "readFailed", "the disk is gone"),
        (Faults { fails: false, held: Some(Vec::new()) }, "slowRead", "has not completed after "),
    ] {
        let (store, broker) = Store::broker(BrokerOptions::default());
        let consumer = consumer(&broker);
        let stalls = || of_subscription(consumer.subscription(), 1, true, &Keys::new());
        *store.1.lock() = faults;
        consumer.flow(1);
        assert_appears(stalls, code, text);
        store.recover();
        consumer.flow(1);
        wait_until("the reason has ended", || stalls().is_empty());
    }
}

#[test]
fn a_failed_write_is_reported_until_one_succeeds() {
    let (store, broker) = Store::broker(BrokerOptions::default());
    let (producer, topic) = (wait(broker.producer("t")).unwrap(), wait(broker.create_topic("t")).unwrap());
    store.1.lock().fails = true;
    detach(async move { drop(producer.message("message").send().await) });
    assert_appears(|| of_producers(&topic), "writeFailed", "the disk is gone");
    store.recover();
    wait_until("the message is stored", || topic.statistics().messages == 1);
    assert_eq!(of_producers(&topic), []);
}

#[test]
fn a_hanging_write_and_the_full_buffer_are_reported() {
    let (store, broker) =
        Store::broker(BrokerOptions { max_publish_bytes: Some(1_000), ..BrokerOptions::default() });
    let (producer, topic) = (wait(broker.producer("t")).unwrap(), wait(broker.create_topic("t")).unwrap());
    store.1.lock().held = Some(Vec::new());
    detach(async move { drop(producer.message(vec![0; 5_000]).send().await) });
    assert_appears(|| of_producers(&topic), "slowWrite", "with 1 entry in flight");
    assert_appears(|| of_producers(&topic), "publishBufferFull", "the 1,000 bytes of");
    store.recover();
    wait_until("the message is stored", || topic.statistics().messages == 1);
    wait_until("the reasons have ended", || of_producers(&topic).is_empty());
}

#[test]
fn an_unreadable_cursor_is_reported_instead_of_its_missing_consumer() {
    let (_, broker) = Store::broker(BrokerOptions::default());
    drop(consumer(&broker));
    let mut cursor = wait(broker.create_topic("t")).unwrap().ledger().cursors().remove(0);
    assert_eq!(of_unused(&cursor)[0].code, "noConsumer");
    cursor.error = Some(CursorError::Damaged { safe: cursor.mark_deleted });
    assert_appears(|| of_unused(&cursor), "cursorUnreadable", "stored position cannot be read: ");
}
