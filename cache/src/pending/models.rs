//! Loom models of requests that join a storage read while it is being completed or detached.
#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the model")]

use folio_sync::atomic::{AtomicUsize, Ordering};
use folio_sync::test_util::{Tracked, model};
use folio_sync::{Arc, Mutex, thread};

use super::{PendingReads, ReadDone, ReadStorage};

/// A payload whose clones share one allocation, like a reference-counted buffer.
type Payload = Arc<Tracked<i64>>;

/// Mock storage that holds reads until the model completes them.
#[derive(Clone, Default)]
struct Shelf(Arc<Mutex<Vec<Read>>>);

/// The first entry ID, the entry count and the completion of a storage read.
type Read = (i64, u32, ReadDone<Payload>);

impl ReadStorage<Payload> for Shelf {
    fn read(&self, _ledger: i64, first: i64, count: u32, done: ReadDone<Payload>) {
        self.0.lock().push((first, count, done));
    }
}

impl Shelf {
    /// Completes the oldest read with all its entries. Returns `false` if no read is pending.
    fn answer(&self) -> bool {
        let read = {
            let mut reads = self.0.lock();
            (!reads.is_empty()).then(|| reads.remove(0))
        };
        let Some((first, count, done)) = read else { return false };
        let entries = first..first + i64::from(count);
        done.succeed(entries.map(|entry| Arc::new(Tracked::new(entry))).collect::<Vec<_>>());
        true
    }
}

#[derive(Clone)]
struct Scene {
    reads: PendingReads<Payload>,
    shelf: Shelf,
    told: Arc<AtomicUsize>,
}

impl Scene {
    fn new() -> Self {
        let shelf = Shelf::default();
        Self { reads: PendingReads::new(shelf.clone()), shelf, told: Arc::default() }
    }

    /// Starts a request whose callback asserts that it receives the whole range.
    fn read(&self, first: i64, count: u32) {
        let told = Arc::clone(&self.told);
        self.reads.read(1, first, count, move |entries| {
            let entries = entries.unwrap();
            let positions: Vec<_> = entries.iter().map(|entry| *entry.get()).collect();
            assert_eq!(positions, (first..first + i64::from(count)).collect::<Vec<_>>());
            // Relaxed: only read after all threads are joined.
            told.fetch_add(1, Ordering::Relaxed);
        });
    }

    /// Completes the remaining storage reads, then checks the number of callbacks and of storage reads.
    fn ends(&self, told: usize, begun: std::ops::RangeInclusive<u64>) {
        while self.shelf.answer() {}
        assert_eq!(self.told.load(Ordering::Relaxed), told);
        let counts = self.reads.counts();
        assert!(begun.contains(&counts.begun), "{counts:?}");
        assert_eq!(counts.begun, counts.answered);
    }
}

/// I24, I34: requests racing with a storage completion join that read or start a new one, and all complete.
#[test]
fn attach_racing_completion() {
    model("attach racing completion", || {
        let scene = Scene::new();
        scene.read(0, 2);
        let answering = scene.clone();
        let storage = thread::spawn(move || assert!(answering.shelf.answer()));
        let joining = scene.clone();
        let reader = thread::spawn(move || joining.read(0, 2));
        scene.read(1, 1);
        storage.join().unwrap();
        reader.join().unwrap();
        scene.ends(3, 1..=3);
    });
}

/// I24: requests that partly overlap a completing storage read each complete once, with all their entries.
#[test]
fn overlap_racing_completion() {
    model("overlap racing completion", || {
        let scene = Scene::new();
        scene.read(1, 1);
        let answering = scene.clone();
        let storage = thread::spawn(move || {
            assert!(answering.shelf.answer());
            answering.shelf.answer();
        });
        let joining = scene.clone();
        let reader = thread::spawn(move || joining.read(1, 2));
        scene.read(0, 2);
        storage.join().unwrap();
        reader.join().unwrap();
        scene.ends(3, 3..=4);
    });
}

/// I24: a request made before an invalidation completes, despite racing requests and completions.
#[test]
fn invalidate_racing_attach() {
    model("invalidate racing attach", || {
        let scene = Scene::new();
        scene.read(0, 2);
        let joining = scene.clone();
        let reader = thread::spawn(move || joining.read(0, 2));
        let answering = scene.clone();
        let storage = thread::spawn(move || assert!(answering.shelf.answer()));
        scene.reads.invalidate(1);
        reader.join().unwrap();
        storage.join().unwrap();
        scene.ends(2, 1..=2);
    });
}

/// 1.9: requests after an invalidation can join each other but not an older read that completes concurrently.
#[test]
fn anew_racing_the_answer_of_the_old() {
    model("anew racing the answer of the old", || {
        let scene = Scene::new();
        scene.read(0, 2);
        scene.reads.invalidate(1);
        let answering = scene.clone();
        let storage = thread::spawn(move || assert!(answering.shelf.answer()));
        let joining = scene.clone();
        let reader = thread::spawn(move || joining.read(0, 2));
        scene.read(0, 2);
        storage.join().unwrap();
        reader.join().unwrap();
        scene.ends(3, 2..=3);
    });
}
