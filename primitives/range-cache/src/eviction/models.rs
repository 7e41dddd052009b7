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
use crate::weigh::Weigh;

/// A zero-weight value, which avoids updates to the weight counters.
struct Nothing(Tracked<()>);

impl Weigh for Nothing {
    fn weight(&self) -> u64 {
        self.0.get();
        0
    }
}

fn nothing() -> Nothing {
    Nothing(Tracked::new(()))
}

const LATE: Instant = Instant::from_nanos(100);

/// The page of the entries 0 to 3 of ledger 1.
const PAGE: PageKey = PageKey { ledger: 1, number: 0 };

/// Creates a queue that never requeues entries, and registers one cache with it.
fn scene() -> (EvictionQueue<Nothing>, Arc<Registration<Nothing>>) {
    let options = EvictionOptions { max_requeues: 0, ..EvictionOptions::default() };
    let queue = EvictionQueue::new(options);
    let shared = queue.shared();
    let core = Arc::new(Core::new(Arc::clone(&shared.budget)));
    let id = shared.enlist(&core);
    let registration = Registration::new(core, Some((queue.clone(), id)));
    (queue, Arc::new(registration))
}

/// 1.6: an inserted entry is evictable even if the page's creator stalls between linking and announcing it.
#[test]
fn announcing_racing_the_evictor() {
    model("announcing racing the evictor", || {
        let (queue, registration) = scene();
        // Link the page's leaf in advance.
        let mut beside = Inserter::new(Arc::clone(&registration));
        beside.insert((1, 4), nothing(), 0, Instant::ORIGIN).unwrap();
        assert_eq!(queue.evict_before(LATE, LATE).unwrap().entries, 1);
        let mut maker = Inserter::new(Arc::clone(&registration));
        let mut other = Inserter::new(Arc::clone(&registration));
        let (evictor, found) = (queue.clone(), Arc::clone(&registration));
        let enters = thread::spawn(move || {
            let mut gone = 0;
            if found.core.index.find(PAGE).is_some() {
                other.insert((1, 1), nothing(), 0, Instant::ORIGIN).unwrap();
                let Evicted { entries, .. } = evictor.evict_before(LATE, LATE).unwrap();
                assert!(entries >= 1, "the inserted entry must be evictable");
                assert!((2..=3).contains(&evictor.keys()), "expected two keys and at most one duplicate");
                gone = entries + 1;
            }
            (gone, other, evictor, found)
        });
        maker.insert((1, 0), nothing(), 0, Instant::ORIGIN).unwrap();
        let (mut gone, other, _evictor, _found) = enters.join().unwrap();
        queue.evict_before(Instant::ORIGIN, LATE).unwrap();
        assert_eq!((queue.keys(), queue.pages()), (2, 2), "expected one key per page");
        drop((maker, other, beside));
        gone += queue.evict_before(LATE, LATE).unwrap().entries;
        assert!(gone == 1 || gone == 3, "each entry must be evicted once");
        assert_eq!((queue.keys(), queue.pages()), (0, 0));
    });
}

/// Returns a key with every field set to `number`, so that a torn read is detectable.
fn key(number: u64) -> Key {
    let part = number.cast_signed();
    Key { cache: number, page: PageKey { ledger: part, number: part }, birth: number }
}

/// Drains the inbox, asserts that no key is torn, and appends the keys' numbers to `taken`.
fn take(inbox: &Inbox, taken: &mut Vec<u64>) {
    inbox.take_all(|taken_key| {
        assert_eq!(taken_key, key(taken_key.birth), "torn key");
        taken.push(taken_key.birth);
    });
}

/// Drains the remaining keys, and asserts that each of `keys` was taken exactly once.
fn ends_with(inbox: &Inbox, mut taken: Vec<u64>, keys: &[u64]) {
    take(inbox, &mut taken);
    taken.sort_unstable();
    assert_eq!(taken, keys, "each key must be taken once");
}

/// 1.6: two pushes race with a drain. Each key is taken intact and exactly once.
#[test]
fn keys_left_while_all_are_taken() {
    Model::new("keys left while all are taken").at_every_step().check(|| {
        let inbox = Arc::new(Inbox::new());
        // Put one cell on the free list, so that the pushers compete for it.
        inbox.push(key(0));
        inbox.take_all(|_| ());
        let pushers = [1, 2].map(|number| {
            let inbox = Arc::clone(&inbox);
            thread::spawn(move || inbox.push(key(number)))
        });
        let mut taken = Vec::new();
        take(&inbox, &mut taken);
        for pusher in pushers {
            pusher.join().unwrap();
        }
        ends_with(&inbox, taken, &[1, 2]);
    });
}

/// 1.6: drained cells are reused by concurrent pushes, and every third weak CAS fails spuriously.
#[test]
fn places_of_keys_are_used_again() {
    model("places of keys are used again", || {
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
        take(&inbox, &mut taken);
        inbox.push(key(5));
        pusher.join().unwrap();
        ends_with(&inbox, taken, &[1, 2, 3, 4, 5]);
    });
}

/// I15, 1.6: dropping the last inserter drops the cache during an eviction pass. Each value is dropped once,
/// and the cache is unregistered.
#[test]
fn end_of_a_cache_racing_the_evictor() {
    model("end of a cache racing the evictor", || {
        let (queue, registration) = scene();
        let mut inserter = Inserter::new(registration);
        inserter.insert((1, 0), nothing(), 0, LATE).unwrap();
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
