//! Loom models of the handoff of page keys from inserters to the evictor.
#![allow(clippy::disallowed_types, reason = "std types hide test bookkeeping from loom")]
#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the model")]

use folio_sync::test_util::{Model, Tracked, model, spurious_every};
use folio_sync::time::Instant;
use folio_sync::{Arc, thread};

use super::inbox::Inbox;
use super::{Evicted, EvictionOptions, EvictionQueue, Key};
use crate::cache::Registration;
use crate::core::Core;
use crate::index::PageKey;
use crate::inserter::Inserter;
use crate::weigh::{SelfWeigher, Weigh};

mod requeue;

/// A zero-weight value, which avoids updates to the weight counters.
struct Weightless(Tracked<()>);

impl Weigh for Weightless {
    fn weight(&self) -> u64 {
        self.0.get();
        0
    }
}

fn weightless() -> Weightless {
    Weightless(Tracked::new(()))
}

const LATE: Instant = Instant::from_nanos(100);

/// The page of the entries 0 to 3 of ledger 1.
const PAGE: PageKey = PageKey { ledger: 1, number: 0 };

/// Creates a queue that never requeues entries, and registers one cache with it.
fn queue_with_cache() -> (EvictionQueue<Weightless>, Arc<Registration<Weightless>>) {
    let options = EvictionOptions { max_requeues: 0, ..EvictionOptions::default() };
    let queue = EvictionQueue::new(options);
    let shared = queue.shared();
    let core = Arc::new(Core::new(Arc::clone(&shared.budget)));
    let id = shared.enlist(&core);
    let registration = Registration::new(core, Some((queue.clone(), id)));
    (queue, Arc::new(registration))
}

/// The page's creator may stall between linking and announcing it.
#[test]
fn entry_is_evictable_before_its_page_is_announced() {
    model("entry is evictable before its page is announced", || {
        let (queue, registration) = queue_with_cache();
        // Link the page's leaf in advance.
        let mut neighbour = Inserter::new(Arc::clone(&registration), SelfWeigher);
        neighbour.insert((1, 4), weightless(), 0, Instant::ORIGIN).unwrap();
        assert_eq!(queue.evict_before(LATE, LATE).unwrap().entries, 1);
        let mut creator = Inserter::new(Arc::clone(&registration), SelfWeigher);
        let mut other = Inserter::new(Arc::clone(&registration), SelfWeigher);
        let (evictor, found) = (queue.clone(), Arc::clone(&registration));
        let inserting = thread::spawn(move || {
            let mut total_evicted = 0;
            if found.core.index.find(PAGE).is_some() {
                other.insert((1, 1), weightless(), 0, Instant::ORIGIN).unwrap();
                let Evicted { entries, .. } = evictor.evict_before(LATE, LATE).unwrap();
                assert!(entries >= 1, "the inserted entry must be evictable");
                assert!((2..=3).contains(&evictor.keys()), "expected two keys and at most one duplicate");
                total_evicted = entries + 1;
            }
            (total_evicted, other, evictor, found)
        });
        // The rest of the creator's insert would multiply the schedules, and has models of its own.
        creator.enter(PAGE).unwrap();
        let (mut total_evicted, other, _evictor, _found) = inserting.join().unwrap();
        creator.insert((1, 0), weightless(), 0, Instant::ORIGIN).unwrap();
        queue.evict_before(Instant::ORIGIN, LATE).unwrap();
        assert_eq!((queue.keys(), queue.pages()), (2, 2), "expected one key per page");
        drop((creator, other, neighbour));
        total_evicted += queue.evict_before(LATE, LATE).unwrap().entries;
        assert!(total_evicted == 1 || total_evicted == 3, "each entry must be evicted once");
        assert_eq!((queue.keys(), queue.pages()), (0, 0));
    });
}

/// An inserter that finds its page announced pushes no key, and relies on the other's.
#[test]
fn key_is_queued_before_an_insert_returns() {
    model("key is queued before an insert returns", || {
        let (queue, registration) = queue_with_cache();
        // Linking the page in advance keeps the model small.
        let _page = registration.core.open(PAGE, 1);
        let [first, second] = [0, 1].map(|entry| {
            let mut inserter = Inserter::new(Arc::clone(&registration), SelfWeigher);
            let queue = queue.clone();
            move || {
                inserter.insert((1, entry), weightless(), 0, Instant::ORIGIN).unwrap();
                assert_ne!(queue.keys(), 0, "a page with an entry needs a key");
                (inserter, queue)
            }
        });
        let second = thread::spawn(second);
        let _first = first();
        second.join().unwrap();
    });
}

/// Returns a key with every field set to `number`, so that a torn read is detectable.
fn key(number: u64) -> Key {
    let part = number.cast_signed();
    Key { cache: number, page: PageKey { ledger: part, number: part }, birth: number }
}

/// Drains the inbox, asserts that no key is torn, and appends the keys' numbers to `taken`.
fn drain(inbox: &Inbox, taken: &mut Vec<u64>) {
    inbox.take_all(|taken_key| {
        assert_eq!(taken_key, key(taken_key.birth), "torn key");
        taken.push(taken_key.birth);
    });
}

/// Drains the remaining keys, and asserts that each of `keys` was taken exactly once.
fn assert_drained_once(inbox: &Inbox, mut taken: Vec<u64>, keys: &[u64]) {
    drain(inbox, &mut taken);
    taken.sort_unstable();
    assert_eq!(taken, keys, "each key must be taken once");
}

/// Each key is taken intact and exactly once.
#[test]
fn pushes_racing_a_drain() {
    Model::new("pushes racing a drain").at_every_step().check(|| {
        let inbox = Arc::new(Inbox::new());
        // Put one cell on the free list, so that the pushers compete for it.
        inbox.push(key(0));
        inbox.take_all(|_| ());
        let pushers = [1, 2].map(|number| {
            let inbox = Arc::clone(&inbox);
            thread::spawn(move || inbox.push(key(number)))
        });
        let mut taken = Vec::new();
        drain(&inbox, &mut taken);
        for pusher in pushers {
            pusher.join().unwrap();
        }
        assert_drained_once(&inbox, taken, &[1, 2]);
    });
}

/// Every third weak CAS fails spuriously.
#[test]
fn pushes_reuse_drained_cells() {
    model("pushes reuse drained cells", || {
        let _spurious = spurious_every(3);
        let inbox = Arc::new(Inbox::new());
        inbox.push(key(1));
        inbox.push(key(2));
        let pusher = {
            let inbox = Arc::clone(&inbox);
            thread::spawn(move || {
                inbox.push(key(3));
                inbox.push(key(4));
            })
        };
        let mut taken = Vec::new();
        drain(&inbox, &mut taken);
        inbox.push(key(5));
        pusher.join().unwrap();
        assert_drained_once(&inbox, taken, &[1, 2, 3, 4, 5]);
    });
}

/// Dropping the last inserter drops the cache during an eviction pass. Each value is dropped once, and the
/// cache is unregistered.
#[test]
fn cache_drop_racing_the_evictor() {
    model("cache drop racing the evictor", || {
        let (queue, registration) = queue_with_cache();
        let mut inserter = Inserter::new(registration, SelfWeigher);
        inserter.insert((1, 0), weightless(), 0, LATE).unwrap();
        assert_eq!(queue.evict_before(LATE, LATE).unwrap().entries, 0, "this pass should only adopt the key");
        assert_eq!(queue.keys(), 1);
        let evictor = queue.clone();
        let evicts = thread::spawn(move || (evictor.evict_weight(1, LATE).unwrap().entries, evictor));
        drop(inserter);
        let (evicted, _evictor) = evicts.join().unwrap();
        assert!(evicted <= 1);
        assert_eq!(queue.0.caches.lock().len(), 0, "the cache is still registered");
        queue.evict_before(Instant::ORIGIN, LATE).unwrap();
        assert_eq!((queue.keys(), queue.pages()), (0, 0));
    });
}
