//! Reads that race with the stable position of a topic.

use std::future::Future;
use std::sync::Mutex as StdMutex;
use std::time::{Duration, SystemTime};

use folio_broker::{
    Batch, Consumer, ConsumerOptions, PayloadFormat, ProducerOptions, Publish, SubscriptionOptions,
    SubscriptionType, TopicError, WriteStatus,
};
use folio_ledger::storage::MemoryStorage;
use folio_ledger::{Done, Policy, ask, detach};
use folio_sync::atomic::{AtomicBool, Ordering};
use folio_sync::test_util::{ManualClock, shuttle_check};
use folio_sync::time::{Clock, Instant};
use folio_sync::{Arc, Executor, Job, thread};
use folio_wire::{Entry, Metadata};

use super::fixture::{Fixture, NO_ROLLOVER, SCHEDULES, block_on};

fn wait<T: Send + 'static>(future: impl Future<Output = T> + Send + 'static) -> T {
    block_on(ask(|done: Done<T, TopicError>| detach(async move { done.complete(Ok(future.await)) }))).unwrap()
}

struct Recorder {
    entries: StdMutex<Vec<i64>>,
    has_ended: AtomicBool,
    waiter: thread::Thread,
}

impl Consumer for Recorder {
    fn deliver(&self, batch: Batch<'_>) -> WriteStatus {
        self.entries.lock().unwrap().extend(batch.messages.iter().map(|message| message.position.entry));
        self.waiter.unpark();
        WriteStatus::On
    }

    fn ended(&self) {
        self.has_ended.store(true, Ordering::Release);
        self.waiter.unpark();
    }
}

impl Recorder {
    fn has(&self, sequence: u64) -> bool {
        self.entries.lock().unwrap().contains(&sequence.cast_signed())
    }
}

/// Stalls one thread when it reads the time, which a dispatcher does between taking its bounds and reading.
///
/// The schedulers rarely leave a thread behind for as long as a transaction needs to join and append.
struct StallingClock {
    clock: ManualClock,
    stalled: Arc<StdMutex<Option<thread::ThreadId>>>,
}

impl Clock for StallingClock {
    fn now(&self) -> Instant {
        let current = Some(thread::current().id());
        while *self.stalled.lock().unwrap() == current {
            thread::park();
        }
        self.clock.now()
    }

    fn coarse(&self) -> Instant {
        self.clock.coarse()
    }

    fn wall(&self) -> SystemTime {
        self.clock.wall()
    }
}

/// The dispatcher may have taken its bounds before the transaction became a writer, and read after it has appended.
#[test]
fn a_read_never_overtakes_the_stable_position() {
    shuttle_check("stable position", SCHEDULES, || {
        let stalled = Arc::new(StdMutex::new(None));
        let clock = |clock| StallingClock { clock, stalled: Arc::clone(&stalled) };
        let (log, format) = (MemoryStorage::new(), PayloadFormat::Entries);
        let fixture = Fixture::with_format(log, Policy::Inline, NO_ROLLOVER, format, clock);
        let dispatcher = block_on(ask(|done: Done<_, TopicError>| {
            fixture.pool.workers()[1].submit(Job::new(|| done.complete(Ok(thread::current())))).unwrap();
        }))
        .unwrap();
        let (topic, coordinator) = (&fixture.topic, fixture.broker.coordinator());
        let options = SubscriptionOptions {
            is_durable: false,
            ..SubscriptionOptions::new(SubscriptionType::Exclusive)
        };
        let subscription = block_on(topic.subscribe("", options)).unwrap();
        let (entries, has_ended, waiter) = (StdMutex::default(), AtomicBool::new(false), thread::current());
        let recorder = Arc::new(Recorder { entries, has_ended, waiter });
        let handle = subscription.consumer(ConsumerOptions::default(), Arc::clone(&recorder)).unwrap();
        handle.flow(10);
        let listener = fixture.published.clone();
        let mut producer = block_on(topic.producer(ProducerOptions::default(), listener)).unwrap();
        let mut publish = |sequence, transaction: Option<u64>| {
            let guard = transaction.map(|id| producer.enter_transaction(id).unwrap());
            let mut metadata = Metadata::new("producer", sequence, 0);
            metadata.txn_least_bits = transaction;
            let _backpressure =
                producer.publish(Publish::new(sequence, Entry::new(metadata, b"").encode().unwrap().into()));
            drop(guard);
            block_on(topic.ledger().flush()).unwrap();
        };

        for (sequence, commits) in [(0, false), (2, true)] {
            let coordinator = coordinator.clone();
            let beginner = coordinator.clone();
            let id = wait(async move { beginner.begin(Duration::from_secs(60), "").await }).unwrap();
            *stalled.lock().unwrap() = Some(dispatcher.id());
            publish(sequence, None);
            wait(topic.join_transaction(id)).unwrap();
            publish(sequence + 1, Some(id));
            *stalled.lock().unwrap() = None;
            dispatcher.unpark();
            while !recorder.has(sequence) {
                thread::park();
            }
            assert!(!recorder.has(sequence + 1), "a message of an open transaction was delivered");
            wait(async move { if commits { coordinator.commit(id).await } else { coordinator.abort(id).await } }).unwrap();
        }
        fixture.terminate();
        while !recorder.has_ended.load(Ordering::Acquire) {
            thread::park();
        }
        assert_eq!(*recorder.entries.lock().unwrap(), [0, 2, 3]);
        drop((handle, subscription, producer, coordinator));
        assert_eq!(fixture.shut_down(), 4);
    });
}
