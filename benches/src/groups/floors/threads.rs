//! The baseline costs of synchronizing two threads.

use std::hint::{black_box, spin_loop};
use std::sync::Condvar;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc;
use std::thread::{self, Thread};

use crossbeam_utils::CachePadded;

use crate::runner::{Case, Effort, Metric, Sample, together};

/// Returns the contention and wake-up cases.
pub(super) fn cases() -> Vec<Case> {
    vec![
        Case::new("contended fetch_add, two threads", contended).documented(Metric::Cpu, 8.0),
        Case::new("spinning ping-pong, one way", |effort| ping_pong(effort.scale(200_000), &Spinning))
            .documented(Metric::Wall, 100.0),
        Case::new("park and unpark, one way", |effort| ping_pong(effort.scale(5_000), &Parking))
            .documented(Metric::Wall, 3_000.0),
        Case::looped("wake with nobody waiting", 20_000, |turns| {
            let condvar = Condvar::new();
            for _ in 0..turns {
                black_box(&condvar).notify_one();
            }
        })
        .documented(Metric::Cpu, 300.0),
    ]
}

fn contended(effort: Effort) -> Sample {
    let each = effort.scale(500_000);
    let word = CachePadded::new(AtomicU64::new(0));
    let body = || {
        for _ in 0..each {
            black_box(word.fetch_add(1, Ordering::AcqRel));
        }
    };
    together(2 * each, vec![Box::new(body), Box::new(body)])
}

/// A strategy for waiting on the other thread and waking it.
trait Waiting: Sync {
    /// Waits once. `tries` is the number of previous waits for this turn.
    fn wait(&self, tries: u32);
    fn wake(&self, other: &Thread);
}

struct Spinning;

impl Waiting for Spinning {
    fn wait(&self, tries: u32) {
        // Yield occasionally, in case both threads share a core.
        if tries % 1024 == 1023 { thread::yield_now() } else { spin_loop() }
    }

    fn wake(&self, _: &Thread) {}
}

struct Parking;

impl Waiting for Parking {
    fn wait(&self, _: u32) {
        thread::park();
    }

    fn wake(&self, other: &Thread) {
        other.unpark();
    }
}

/// Times two threads that take turns. One operation is one turn, so a round trip counts as two.
fn ping_pong(turns: u64, waiting: &impl Waiting) -> Sample {
    let turn = CachePadded::new(AtomicU64::new(0));
    let (to_even, even) = mpsc::channel::<Thread>();
    let (to_odd, odd) = mpsc::channel::<Thread>();
    let turn = &turn;
    let body = move |parity: u64, tell: mpsc::Sender<Thread>, told: mpsc::Receiver<Thread>| {
        tell.send(thread::current()).expect("the receiver should be alive");
        let other = told.recv().expect("the other thread should send its handle");
        let mut tries = 0;
        loop {
            // Acquire: pairs with the other thread's Release at the end of its turn.
            let now = turn.load(Ordering::Acquire);
            if now >= turns {
                break;
            }
            if now % 2 == parity {
                // Release: passes the turn. Only the thread whose turn it is writes the counter.
                turn.store(now + 1, Ordering::Release);
                waiting.wake(&other);
                tries = 0;
            } else {
                waiting.wait(tries);
                tries = tries.wrapping_add(1);
            }
        }
        waiting.wake(&other);
    };
    together(turns, vec![Box::new(move || body(0, to_odd, even)), Box::new(move || body(1, to_even, odd))])
}
