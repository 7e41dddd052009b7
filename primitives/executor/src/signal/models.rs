//! Models of an owner that waits while other threads raise its signal.
#![allow(clippy::disallowed_types, reason = "`std` types hide test bookkeeping from loom")]
#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the model")]

use std::sync::Arc;
use std::task::Wake;

use folio_sync::atomic::{AtomicU32, Ordering};
use folio_sync::test_util::Model;

use super::Signal;
use crate::models::{Woken, in_thread, model};

struct Shared {
    signal: Signal,
    /// The condition that the owner waits for. Accesses are Relaxed, so only the signal publishes it.
    events: AtomicU32,
}

impl Shared {
    fn new() -> Arc<Self> {
        Arc::new(Self { signal: Signal::new(), events: AtomicU32::new(0) })
    }

    fn add_event(&self) {
        self.events.fetch_add(1, Ordering::Relaxed);
        if let Some(waiter) = self.signal.raise() {
            waiter.wake();
        }
    }

    /// Reads the events and waits for more, as a receiver does. Returns their number, and the new waiter's flag.
    fn poll(&self) -> (u32, Arc<Woken>) {
        let woken = Woken::new();
        loop {
            if self.signal.is_raised() && !self.signal.lower() {
                woken.wake_by_ref();
                return (0, woken);
            }

            let events = self.events.load(Ordering::Relaxed);
            // SAFETY: only the model's main thread polls.
            if unsafe { self.signal.wait(&woken.waiter()) } {
                return (events, woken);
            }
        }
    }
}

/// Polls `polls` times beside `events` threads. The last poll must see all events, or be woken.
fn race(events: u32, polls: usize) {
    let shared = Shared::new();
    let threads: Vec<_> = (0..events).map(|_| in_thread(&shared, Shared::add_event)).collect();
    let (seen, woken) = std::iter::repeat_with(|| shared.poll()).nth(polls - 1).unwrap();

    for thread in threads {
        thread.join().unwrap();
    }
    assert!(seen == events || woken.is_set(), "a wake-up was lost");
}

#[test]
fn raise_racing_a_change_of_waiter() {
    model("raise racing a change of waiter", || race(1, 2));
}

#[test]
fn two_raises_racing_a_wait() {
    Model::new("two raises racing a wait").check(|| race(2, 2));
}

#[test]
fn raise_racing_a_cancellation_releases_the_waiter() {
    model("raise racing a cancellation releases the waiter", || {
        let shared = Shared::new();
        let (_, woken) = shared.poll();
        let raiser = in_thread(&shared, Shared::add_event);
        // SAFETY: this thread is the owner.
        unsafe { shared.signal.cancel() };

        raiser.join().unwrap();
        assert!(shared.signal.is_raised(), "the raise was lost");
        assert!(!woken.is_retained());
    });
}
