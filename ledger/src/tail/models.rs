//! Loom models of `Tail`: `confirm` and `close` racing with `wait`.
#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the model")]

use folio_sync::atomic::{AtomicU64, Ordering};
use folio_sync::test_util::{Model, model, spurious_every};
use folio_sync::{Arc, thread};

use super::{Tail, Wait};

/// State shared by a worker and a reader. All other accesses are relaxed, so only `tail` synchronises them.
struct Shared {
    tail: Tail,
    /// The entries written by the worker. Each holds its entry ID plus 1 once it is stored.
    stored: [AtomicU64; 2],
    /// Set to 1 by the reader before it waits.
    prepared: AtomicU64,
}

impl Shared {
    fn new() -> Arc<Self> {
        Arc::new(Self {
            tail: Tail::new(0),
            stored: [AtomicU64::new(0), AtomicU64::new(0)],
            prepared: AtomicU64::new(0),
        })
    }

    /// Stores and confirms an entry. Returns the number of notifications, 0 or 1.
    fn append(&self, entry: usize) -> u64 {
        // Relaxed: `confirm` publishes the store.
        self.stored[entry].store(entry as u64 + 1, Ordering::Relaxed);
        let must_notify = self.tail.confirm(i64::try_from(entry).unwrap() + 1);
        if must_notify {
            self.assert_prepared();
        }
        must_notify.into()
    }

    /// Closes the tail. Returns the number of notifications, 0 or 1.
    fn close(&self) -> u64 {
        let must_notify = self.tail.close();
        if must_notify {
            self.assert_prepared();
        }
        must_notify.into()
    }

    fn assert_prepared(&self) {
        // Relaxed: the reader published its store by setting the waiter flag.
        assert_eq!(self.prepared.load(Ordering::Relaxed), 1, "the notifier must see the reader's writes");
    }

    /// Reads all available entries. Returns their number and the final result of `wait`.
    fn read(&self) -> (usize, Wait) {
        // Relaxed: setting the waiter flag publishes the store.
        self.prepared.store(1, Ordering::Relaxed);
        let mut read = 0;
        loop {
            let wait = self.tail.wait(i64::try_from(read).unwrap());
            if wait != Wait::More {
                return (read, wait);
            }
            // Relaxed: `wait` acquired the entry when it returned `More`.
            assert_eq!(
                self.stored[read].load(Ordering::Relaxed),
                read as u64 + 1,
                "a confirmed entry must be visible"
            );
            read += 1;
        }
    }
}

fn race_confirms_with_a_reader(shared: &Arc<Shared>) {
    let reader_shared = Arc::clone(shared);
    let reader = thread::spawn(move || reader_shared.read());
    let notified = shared.append(0) + shared.append(1);
    let (read, wait) = reader.join().unwrap();
    assert_eq!(wait, Wait::Waiting);
    assert_eq!(notified, u64::from(read < 2), "expected one notification if entries remain, else none");
    assert_eq!(shared.tail.confirmed(), 2);
}

/// A reader that starts waiting before the last entry is confirmed is notified exactly once.
#[test]
fn confirm_racing_wait() {
    model("confirm racing wait", || race_confirms_with_a_reader(&Shared::new()));
}

/// A waiting reader is notified exactly once even if compare-exchange fails spuriously.
#[test]
fn confirm_racing_wait_with_spurious_failures() {
    model("confirm racing wait, spurious failures", || {
        let _spurious = spurious_every(2);
        race_confirms_with_a_reader(&Shared::new());
    });
}

/// A reader that calls `confirmed` instead of `wait` also sees the stored entries.
#[test]
fn confirmed_entries_are_stored() {
    Model::new("confirmed entries").few_executions("one atomic, written twice and read once").check(|| {
        let shared = Shared::new();
        let reader_shared = Arc::clone(&shared);
        let reader = thread::spawn(move || {
            let confirmed = usize::try_from(reader_shared.tail.confirmed()).unwrap();
            for (entry, stored) in reader_shared.stored[..confirmed].iter().enumerate() {
                // Relaxed: `confirmed` acquired the entry.
                assert_eq!(stored.load(Ordering::Relaxed), entry as u64 + 1);
            }
        });
        assert_eq!(shared.append(0) + shared.append(1), 0, "no reader is waiting");
        reader.join().unwrap();
    });
}

/// With two concurrent closes, a waiting reader is notified exactly once, by the last entry or by one of the
/// closes. A later `wait` returns `Closed`.
#[test]
fn closes_racing_wait() {
    model("closes racing wait", || {
        let shared = Shared::new();
        let (reader_shared, closer_shared) = (Arc::clone(&shared), Arc::clone(&shared));
        let reader = thread::spawn(move || reader_shared.read());
        let mut notified = shared.append(0);
        let closer = thread::spawn(move || closer_shared.close());
        notified += shared.close();
        notified += closer.join().unwrap();
        let (read, wait) = reader.join().unwrap();
        match wait {
            Wait::Waiting => assert_eq!(notified, 1, "the reader waited after {read} entries"),
            Wait::Closed => assert_eq!((notified, read), (0, 1), "`Closed` must follow the last entry"),
            Wait::More => unreachable!("`read` never returns `More`"),
        }
        assert_eq!(shared.tail.wait(1), Wait::Closed);
        assert_eq!(shared.close(), 0, "a repeated close must not notify");
    });
}
