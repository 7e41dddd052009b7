//! `Shared` and `Key_Shared` subscriptions whose consumers join, leave and block during dispatch.

use std::collections::BTreeMap;
use std::sync::Mutex as StdMutex;

use folio_broker::{
    Batch, Consumer, ConsumerHandle, ConsumerOptions, KeyShared, Subscription, SubscriptionOptions,
    SubscriptionType, WriteStatus,
};
use folio_ledger::{Policy, Position};
use folio_sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use folio_sync::test_util::{shuttle_check, spurious_every};
use folio_sync::{Arc, Executor, Job, Mutex, thread};

use super::fixture::{Fixture, MESSAGES, NO_ROLLOVER, SCHEDULES, block_on};

/// For each key, the consumer that has its unacknowledged messages, and their number.
type Keys = Arc<StdMutex<BTreeMap<u8, (usize, usize)>>>;

/// A consumer whose messages another thread acknowledges.
struct TestConsumer {
    number: usize,
    keys: Option<Keys>,
    /// The position and key of each message that awaits acknowledgement.
    unacked: Mutex<Vec<(Position, u8)>>,
    delivered: AtomicUsize,
    ended: AtomicBool,
    acknowledger: thread::Thread,
}

impl TestConsumer {
    fn new(number: usize, keys: Option<&Keys>) -> Arc<Self> {
        Arc::new(Self {
            number,
            keys: keys.map(Arc::clone),
            unacked: Mutex::default(),
            delivered: AtomicUsize::new(0),
            ended: AtomicBool::new(false),
            acknowledger: thread::current(),
        })
    }
}

impl Consumer for TestConsumer {
    fn deliver(&self, Batch { messages, .. }: Batch<'_>) -> WriteStatus {
        for message in &*messages {
            let key = message.payload[0];
            if let Some(keys) = &self.keys {
                let mut keys = keys.lock().unwrap();
                let (owner, count) = keys.entry(key).or_insert((self.number, 0));
                assert!(
                    *count == 0 || *owner == self.number,
                    "key {key} is held by consumers {owner} and {}",
                    self.number
                );
                (*owner, *count) = (self.number, *count + 1);
            }
            self.unacked.lock().push((message.position, key));
        }
        self.delivered.fetch_add(messages.len(), Ordering::Relaxed);
        self.acknowledger.unpark();
        WriteStatus::On
    }

    fn ended(&self) {
        self.ended.store(true, Ordering::Release);
        self.acknowledger.unpark();
    }
}

/// Acknowledges the messages of these consumers one by one, until all have reached the end of the topic.
fn acknowledge_all(consumers: &[&Arc<TestConsumer>], handle: &ConsumerHandle) {
    while !consumers.iter().all(|consumer| consumer.ended.load(Ordering::Acquire)) {
        let mut done = Vec::new();
        consumers.iter().for_each(|consumer| done.append(&mut consumer.unacked.lock()));
        let keys = consumers[0].keys.as_ref();
        for (position, key) in &done {
            if let Some(keys) = keys {
                // Decrement first, because the acknowledgement lets another consumer receive this key.
                keys.lock().unwrap().get_mut(key).unwrap().1 -= 1;
            }
            assert_eq!(handle.acknowledge([*position]), Ok(1));
        }
        if done.is_empty() {
            thread::park();
        }
    }
}

impl Fixture {
    /// Spawns a thread that publishes all messages and then terminates the topic.
    fn publish_and_terminate(&self) -> thread::JoinHandle<()> {
        let (publisher, topic) = (self.publisher(), self.topic.clone());
        thread::spawn(move || {
            publisher.join().unwrap();
            topic.terminate().on_complete(drop);
        })
    }

    fn create_subscription(
        &self,
        kind: SubscriptionType,
        change: impl FnOnce(&mut SubscriptionOptions),
    ) -> Subscription {
        let mut options = SubscriptionOptions::new(kind);
        (options.is_durable, options.read_batch) = (false, 2);
        change(&mut options);
        block_on(self.topic.subscribe("", options)).unwrap()
    }
}

fn attach(subscription: &Subscription, consumer: &Arc<TestConsumer>, permits: u32) -> ConsumerHandle {
    let options = ConsumerOptions::named(consumer.number.to_string());
    let handle = subscription.consumer(options, Arc::clone(consumer)).unwrap();
    handle.flow(permits);
    handle
}

#[test]
fn joining_consumer_never_shares_a_key_with_another() {
    for completion in [Policy::Inline, Policy::Affine] {
        shuttle_check("join, dispatch, acknowledge", SCHEDULES, move || {
            let _spurious = spurious_every(5);
            let fixture = Fixture::new(completion, NO_ROLLOVER);
            let kind = SubscriptionType::KeyShared(KeyShared::by(|payload| &payload[..1]));
            let (subscription, keys) = (fixture.create_subscription(kind, |_| ()), Keys::default());
            let consumers = [0, 1].map(|number| TestConsumer::new(number, Some(&keys)));
            let first = attach(&subscription, &consumers[0], 100);
            let publisher = fixture.publish_and_terminate();
            let (joins, consumer) = (subscription.clone(), Arc::clone(&consumers[1]));
            let second = thread::spawn(move || attach(&joins, &consumer, 100));
            acknowledge_all(&[&consumers[0], &consumers[1]], &first);
            publisher.join().unwrap();
            let second = second.join().unwrap();
            let delivered =
                consumers.iter().map(|consumer| consumer.delivered.load(Ordering::Relaxed)).sum::<usize>();
            assert_eq!(delivered, usize::from(MESSAGES), "each message is delivered once");
            drop((first, second, subscription));
            fixture.shut_down();
        });
    }
}

#[test]
fn permits_granted_while_a_consumer_closes_are_discarded() {
    shuttle_check("flow, leave", SCHEDULES, || {
        let _spurious = spurious_every(5);
        let fixture = Fixture::new(Policy::Inline, NO_ROLLOVER);
        let subscription = fixture.create_subscription(SubscriptionType::Shared, |_| ());
        let consumers = [0, 1].map(|number| TestConsumer::new(number, None));
        let (stays, leaves) =
            (attach(&subscription, &consumers[0], 100), Arc::new(attach(&subscription, &consumers[1], 1)));
        let publisher = fixture.publish_and_terminate();
        let flow_handle = Arc::clone(&leaves);
        let flow_thread = thread::spawn(move || (0..3).for_each(|_| flow_handle.flow(2)));
        leaves.close();
        acknowledge_all(&[&consumers[0]], &stays);
        flow_thread.join().unwrap();
        publisher.join().unwrap();
        let before = consumers[0].delivered.load(Ordering::Relaxed);
        // Wait for the jobs that are already queued on the dispatcher's worker.
        let (waiter, ran) = (thread::current(), Arc::new(AtomicBool::new(false)));
        let runs = Arc::clone(&ran);
        let job = Job::new(move || {
            runs.store(true, Ordering::Release);
            waiter.unpark();
        });
        fixture.pool.workers()[1].submit(job).unwrap();
        while !ran.load(Ordering::Acquire) {
            thread::park();
        }
        assert_eq!(subscription.statistics().permits, 100 - i64::try_from(before).unwrap());
        drop((stays, leaves, subscription));
        fixture.shut_down();
    });
}

#[test]
fn consumers_blocked_by_unacked_limits_resume_after_acks() {
    shuttle_check("block, unblock", SCHEDULES, || {
        let _spurious = spurious_every(5);
        let fixture = Fixture::new(Policy::Inline, NO_ROLLOVER);
        let subscription = fixture.create_subscription(SubscriptionType::Shared, |options| {
            (options.max_unacked_per_consumer, options.max_unacked) = (1, 2);
        });
        let consumers = [0, 1].map(|number| TestConsumer::new(number, None));
        let handles = consumers.each_ref().map(|consumer| attach(&subscription, consumer, 100));
        let publisher = fixture.publish_and_terminate();
        acknowledge_all(&[&consumers[0], &consumers[1]], &handles[0]);
        publisher.join().unwrap();
        drop((handles, subscription));
        fixture.shut_down();
    });
}
