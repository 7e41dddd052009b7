//! Consumers that share messages.

use std::collections::BTreeMap;
use std::sync::Mutex as Unseen;

use folio_broker::{
    Batch, Consumer, ConsumerHandle, ConsumerOptions, KeyShared, Subscription, SubscriptionOptions,
    SubscriptionType, WriteStatus,
};
use folio_ledger::{Done, Policy, Position};
use folio_sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use folio_sync::test_util::{shuttle_check, spurious_every};
use folio_sync::{Arc, Executor, Job, Mutex, thread};

use super::scene::{ALL_IN_ONE, MESSAGES, SCHEDULES, Scene, told};

/// Who has messages of which key, and how many, until they are acknowledged.
type Keys = Arc<Unseen<BTreeMap<u8, (usize, usize)>>>;

/// A consumer whose messages another thread acknowledges.
struct Desk {
    number: usize,
    keys: Option<Keys>,
    /// Where messages are, and their keys.
    tray: Mutex<Vec<(Position, u8)>>,
    delivered: AtomicUsize,
    ended: AtomicBool,
    clerk: thread::Thread,
}

impl Desk {
    fn new(number: usize, keys: Option<&Keys>) -> Arc<Self> {
        Arc::new(Self {
            number,
            keys: keys.map(Arc::clone),
            tray: Mutex::default(),
            delivered: AtomicUsize::new(0),
            ended: AtomicBool::new(false),
            clerk: thread::current(),
        })
    }
}

impl Consumer for Desk {
    fn deliver(&self, Batch { messages, .. }: Batch<'_>) -> WriteStatus {
        for message in &*messages {
            let key = message.payload[0];
            if let Some(keys) = &self.keys {
                let mut keys = keys.lock().unwrap();
                let (with, count) = keys.entry(key).or_insert((self.number, 0));
                assert!(*count == 0 || *with == self.number, "key {key} is with {with} and {}", self.number);
                (*with, *count) = (self.number, *count + 1);
            }
            self.tray.lock().push((message.position, key));
        }
        self.delivered.fetch_add(messages.len(), Ordering::Relaxed);
        self.clerk.unpark();
        WriteStatus::On
    }

    fn ended(&self) {
        self.ended.store(true, Ordering::Release);
        self.clerk.unpark();
    }
}

/// Acknowledges what comes to these desks, one by one, until they are told of the end.
fn acknowledge_all(desks: &[&Arc<Desk>], handle: &ConsumerHandle) {
    while !desks.iter().all(|desk| desk.ended.load(Ordering::Acquire)) {
        let mut done = Vec::new();
        desks.iter().for_each(|desk| done.append(&mut desk.tray.lock()));
        let keys = desks[0].keys.as_ref();
        for (position, key) in &done {
            if let Some(keys) = keys {
                // Before: another one may have the next message of this key when that returns.
                keys.lock().unwrap().get_mut(key).unwrap().1 -= 1;
            }
            assert_eq!(handle.acknowledge([*position]), Ok(1));
        }
        if done.is_empty() {
            thread::park();
        }
    }
}

impl Scene {
    /// Publishes, and ends the topic behind that.
    fn publish_and_end(&self) -> thread::JoinHandle<()> {
        let (publisher, topic) = (self.publisher(), self.topic.clone());
        thread::spawn(move || {
            publisher.join().unwrap();
            topic.terminate(Done::new(|_| ()));
        })
    }

    fn sharing(&self, kind: SubscriptionType, change: impl FnOnce(&mut SubscriptionOptions)) -> Subscription {
        let mut options = SubscriptionOptions::new(kind);
        (options.is_durable, options.read_batch) = (false, 2);
        change(&mut options);
        told(|done| self.topic.subscribe("", options, done)).unwrap()
    }
}

fn sits(subscription: &Subscription, desk: &Arc<Desk>, permits: u32) -> ConsumerHandle {
    let options = ConsumerOptions::named(desk.number.to_string());
    let handle = subscription.consumer(options, Arc::clone(desk)).unwrap();
    handle.flow(permits);
    handle
}

/// K7, K8, K14, X6: a consumer joins while messages are dispatched and acknowledged: no key is with two, and all come to the end.
#[test]
fn join_against_dispatch_and_acknowledgement() {
    for completion in [Policy::Inline, Policy::Affine] {
        shuttle_check("join, dispatch, acknowledge", SCHEDULES, move || {
            let _spurious = spurious_every(5);
            let scene = Scene::new(completion, ALL_IN_ONE);
            let kind = SubscriptionType::KeyShared(KeyShared::by(|payload| &payload[..1]));
            let (subscription, keys) = (scene.sharing(kind, |_| ()), Keys::default());
            let desks = [0, 1].map(|number| Desk::new(number, Some(&keys)));
            let first = sits(&subscription, &desks[0], 100);
            let publisher = scene.publish_and_end();
            let (joins, desk) = (subscription.clone(), Arc::clone(&desks[1]));
            let second = thread::spawn(move || sits(&joins, &desk, 100));
            acknowledge_all(&[&desks[0], &desks[1]], &first);
            publisher.join().unwrap();
            let second = second.join().unwrap();
            let delivered = desks.iter().map(|desk| desk.delivered.load(Ordering::Relaxed)).sum::<usize>();
            assert_eq!(delivered, usize::from(MESSAGES), "each once");
            drop((first, second, subscription));
            scene.end();
        });
    }
}

/// F4: permits that are given while their consumer leaves are nobody's.
#[test]
fn permits_against_leaving() {
    shuttle_check("flow, leave", SCHEDULES, || {
        let _spurious = spurious_every(5);
        let scene = Scene::new(Policy::Inline, ALL_IN_ONE);
        let subscription = scene.sharing(SubscriptionType::Shared, |_| ());
        let desks = [0, 1].map(|number| Desk::new(number, None));
        let (stays, leaves) =
            (sits(&subscription, &desks[0], 100), Arc::new(sits(&subscription, &desks[1], 1)));
        let publisher = scene.publish_and_end();
        let gives = Arc::clone(&leaves);
        let giver = thread::spawn(move || (0..3).for_each(|_| gives.flow(2)));
        leaves.close();
        acknowledge_all(&[&desks[0]], &stays);
        giver.join().unwrap();
        publisher.join().unwrap();
        let before = desks[0].delivered.load(Ordering::Relaxed);
        // Behind all that the dispatcher was told.
        let (waits, ran) = (thread::current(), Arc::new(AtomicBool::new(false)));
        let runs = Arc::clone(&ran);
        let job = Job::new(move || {
            runs.store(true, Ordering::Release);
            waits.unpark();
        });
        scene.pool.workers()[1].submit(job).unwrap();
        while !ran.load(Ordering::Acquire) {
            thread::park();
        }
        assert_eq!(subscription.statistics().permits, 100 - i64::try_from(before).unwrap());
        drop((stays, leaves, subscription));
        scene.end();
    });
}

/// X7: consumers that have too much go on when some of it is acknowledged, whatever comes when.
#[test]
fn blocking_against_unblocking() {
    shuttle_check("block, unblock", SCHEDULES, || {
        let _spurious = spurious_every(5);
        let scene = Scene::new(Policy::Inline, ALL_IN_ONE);
        let subscription = scene.sharing(SubscriptionType::Shared, |options| {
            (options.max_unacked_per_consumer, options.max_unacked) = (1, 2);
        });
        let desks = [0, 1].map(|number| Desk::new(number, None));
        let handles = desks.each_ref().map(|desk| sits(&subscription, desk, 100));
        let publisher = scene.publish_and_end();
        acknowledge_all(&[&desks[0], &desks[1]], &handles[0]);
        publisher.join().unwrap();
        drop((handles, subscription));
        scene.end();
    });
}
