//! Models of an owner that waits while other threads raise its signal.
#![allow(clippy::disallowed_types, reason = "`std` types hide test bookkeeping from loom")]
#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the model")]

use std::sync::Arc as StdArc;
use std::sync::atomic::AtomicBool;
use std::task::Wake;

use folio_sync::atomic::{AtomicU32, Ordering};
use folio_sync::test_util::Model;
use folio_sync::{Arc, thread};

use super::Signal;
use crate::batching::waiter::Waiter;

struct Shared {
    signal: Signal,
    /// The condition that the owner waits for. Accesses are Relaxed, so only the signal publishes it.
    events: AtomicU32,
}

#[derive(Default)]
struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: StdArc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// The outcome of one poll: the events that it saw, and whether the owner will poll again.
struct Polled {
    events: u32,
    woken: StdArc<Woken>,
}

impl Shared {
    fn new() -> Arc<Self> {
        Arc::new(Self { signal: Signal::new(), events: AtomicU32::new(0) })
    }

    /// Reads the events and waits for more, as a receiver does, with a new waker.
    fn poll(&self) -> Polled {
        let woken = StdArc::<Woken>::default();
        loop {
            let events = self.events.load(Ordering::Relaxed);
            // SAFETY: only the model's main thread polls.
            if unsafe { self.signal.wait(|| Waiter::Task(StdArc::clone(&woken).into())) } {
                return Polled { events, woken };
            }
            if !self.signal.lower() {
                woken.wake_by_ref();
                return Polled { events, woken };
            }
        }
    }
}

/// Adds an event on a new thread, which returns its handle so that dropping it orders nothing.
fn spawn_event(shared: &Arc<Shared>) -> thread::JoinHandle<Arc<Shared>> {
    let shared = Arc::clone(shared);
    thread::spawn(move || {
        shared.events.fetch_add(1, Ordering::Relaxed);
        if let Some(waiter) = shared.signal.raise() {
            waiter.wake();
        }
        shared
    })
}

/// Polls `polls` times beside `events` threads. The last poll must see all events, or be woken.
fn race(events: u32, polls: usize) {
    let shared = Shared::new();
    let threads: Vec<_> = (0..events).map(|_| spawn_event(&shared)).collect();
    let last = std::iter::repeat_with(|| shared.poll()).nth(polls - 1).unwrap();

    for thread in threads {
        thread.join().unwrap();
    }
    assert!(last.events == events || last.woken.0.load(Ordering::Relaxed), "a wake-up was lost");
}

#[test]
fn raise_racing_a_change_of_waiter() {
    Model::new("raise racing a change of waiter").at_every_step().check(|| race(1, 2));
}

#[test]
fn two_raises_racing_a_wait() {
    Model::new("two raises racing a wait").check(|| race(2, 2));
}
