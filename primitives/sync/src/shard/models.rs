//! Loom models of per-thread credit and the watermark. Of three threads, two share a shard.

use super::{Credit, Watermark};
use crate::atomic::{AtomicBool, Ordering};
use crate::test_util::{Model, model};
use crate::{Arc, thread};

/// A limit with chunks of one byte.
const MAX: u64 = 1024;

#[test]
fn credit_is_handed_out_exactly_once() {
    model("put and take", || {
        let credit = Arc::new(Credit::default());
        assert_eq!(credit.put(3, 2), 0);
        let threads = [(); 2].map(|()| {
            let credit = Arc::clone(&credit);
            thread::spawn(move || credit.put(2, 2) + u64::from(credit.take(1)))
        });
        let taken_here = u64::from(credit.take(1));

        let taken = threads.map(|thread| thread.join().unwrap()).iter().sum::<u64>();
        assert_eq!(taken_here + taken + credit.held(), 7);
    });
}

/// A watermark with one waiter, whose flags are `Relaxed` so that only the watermark orders them.
struct Fixture {
    bytes: Watermark,
    is_waiting: AtomicBool,
    is_resumed: AtomicBool,
}

impl Fixture {
    fn new() -> Arc<Self> {
        let [is_waiting, is_resumed] = [false; 2].map(AtomicBool::new);
        Arc::new(Self { bytes: Watermark::new(MAX), is_waiting, is_resumed })
    }

    fn resume(&self) {
        assert!(self.is_waiting.load(Ordering::Relaxed), "the resuming thread must find the waiter");
        assert!(!self.is_resumed.swap(true, Ordering::Relaxed));
    }

    fn acquire(&self, bytes: u64) -> bool {
        self.bytes.acquire(bytes, || self.resume())
    }

    fn release(&self, bytes: u64) {
        self.bytes.release(bytes, || self.resume());
    }
}

#[test]
fn waiter_is_resumed_although_threads_retain_credit() {
    model("wait racing releases and an acquisition", || {
        let fixture = Fixture::new();
        assert!(fixture.acquire(MAX + 2));
        let (large, small) = (Arc::clone(&fixture), Arc::clone(&fixture));
        let threads = [
            thread::spawn(move || large.release(MAX + 2)),
            thread::spawn(move || {
                small.acquire(2);
                small.release(2);
            }),
        ];
        fixture.is_waiting.store(true, Ordering::Relaxed);
        fixture.bytes.wait(|| fixture.resume());
        for thread in threads {
            thread.join().unwrap();
        }
        assert!(fixture.is_resumed.load(Ordering::Relaxed));
        assert!(fixture.bytes.reserved() <= Credit::max_total(1));
    });
}

#[test]
fn racing_acquisitions_do_not_exceed_the_limit_unreported() {
    Model::new("acquisitions racing at the limit").at_every_step().check(|| {
        let fixture = Fixture::new();
        assert!(!fixture.acquire(MAX - 3));
        let admit = |fixture: &Fixture| (0..3).filter(|_| !fixture.acquire(1)).count();
        let other = Arc::clone(&fixture);
        let thread = thread::spawn(move || admit(&other));
        let admitted = admit(&fixture) + thread.join().unwrap();
        assert_eq!(admitted, 3, "exactly the remaining bytes are admitted");
    });
}
