//! Benchmarks of `Turn`: threads request updates to state that only one thread may modify at a time.
//!
//! One operation is one request. The requesting thread writes it to its mailbox and signals demand, and the
//! current owner drains all mailboxes. The state is only a count of handled requests, so the results show the
//! cost of coordination, not the savings from coalescing expensive work.
//!
//! Every trial checks that all requests have been handled when the threads finish, without a final drain.
//!
//! # Peers
//!
//! - `Mutex`: each thread locks the state and updates it directly. This needs no mailbox, but blocks.
//! - `atomic drain loop`: the thread that raises a work-in-progress counter from 0 drains the mailboxes until
//!   the counter returns to 0. It has no demand flags, step budget or panic recovery.

use std::hint::black_box;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use crossbeam_utils::CachePadded;
use folio_sync::{Executor, Job, Rejected};
use folio_turn::{Demand, Next, Stranded, Turn, Work};

use crate::runner::{Block, Case, Group, Metric, Row, Sample, Target, together};

const OURS: &str = "Turn";
const MUTEX: &str = "Mutex";
const DRAIN_LOOP: &str = "atomic drain loop";

/// The name and thread count of each block.
const BLOCKS: [(&str, usize); 3] = [("uncontended", 1), ("2 threads", 2), ("8 threads", 8)];

/// Requests per full trial, over all threads.
const REQUESTS: u64 = 1_000_000;

/// Returns the `turn` group, which reports its ratios without thresholds.
pub fn group() -> Group {
    let (mut blocks, mut targets) = (Vec::new(), Vec::new());
    for (block, threads) in BLOCKS {
        let cases = vec![
            case::<WithTurn>(OURS, threads),
            case::<Mutex<u64>>(MUTEX, threads),
            case::<DrainLoop>(DRAIN_LOOP, threads),
        ];
        blocks.push(Block::new(block, cases));
        targets.extend([MUTEX, DRAIN_LOOP].map(|peer| {
            let name = format!("{block} vs {peer}");
            Target::shown(name, Row::case(block, OURS), Row::case(block, peer), Metric::Cpu)
        }));
    }
    Group { name: "turn", blocks, targets }
}

fn case<H: Handler>(name: &str, threads: usize) -> Case {
    Case::new(name, move |effort| trial::<H>(threads, effort.scale(REQUESTS)))
}

/// Divides `requests` among `threads` threads and returns the cost per request. Panics if any is unhandled.
fn trial<H: Handler>(threads: usize, requests: u64) -> Sample {
    let each = requests.div_ceil(threads as u64);
    let total = each * threads as u64;
    let handler = &H::new(threads);
    let body = |thread| move || (0..each).for_each(|_| black_box(handler).request(thread));
    let sample = together(total, (0..threads).map(|thread| Box::new(body(thread)) as _).collect());
    assert_eq!(handler.handled(), total, "every request should be handled");
    sample
}

/// An implementation of the workload.
trait Handler: Sync {
    fn new(threads: usize) -> Self;

    /// Makes one request from the thread with index `thread`.
    fn request(&self, thread: usize);

    /// Returns the number of handled requests.
    fn handled(&self) -> u64;
}

/// A request counter per thread, and the total that the owner has handled.
///
/// All accesses are Relaxed, because the implementation under test must order them.
struct Mailboxes {
    requested: Box<[CachePadded<AtomicU64>]>,
    handled: CachePadded<AtomicU64>,
}

impl Mailboxes {
    fn new(threads: usize) -> Self {
        Self {
            requested: (0..threads).map(|_| CachePadded::default()).collect(),
            handled: CachePadded::default(),
        }
    }

    /// Adds a request to the mailbox of `thread`, which must be the calling thread.
    #[inline]
    fn post(&self, thread: usize) {
        let count = &self.requested[thread];
        count.store(count.load(Ordering::Relaxed) + 1, Ordering::Relaxed);
    }

    /// Marks all visible requests as handled. Only the owner may call this.
    #[inline]
    fn drain(&self) {
        let total = self.requested.iter().map(|count| count.load(Ordering::Relaxed)).sum();
        self.handled.store(total, Ordering::Relaxed);
    }

    fn handled(&self) -> u64 {
        self.handled.load(Ordering::Relaxed)
    }
}

/// An executor that runs jobs on the submitting thread, so that the turn uses no more threads than its peers.
struct Inline;

impl Executor for Inline {
    fn submit(&self, job: Job) -> Result<(), Rejected<Job>> {
        job.run();
        Ok(())
    }
}

struct Drain(Arc<Mailboxes>);

impl Work for Drain {
    fn step(&mut self, _: &Turn<Self>, demand: Demand) -> Next {
        if !demand.is_empty() {
            self.0.drain();
        }
        Next::Idle
    }

    fn stranded(_: Stranded<Self>) {
        unreachable!("`Inline` never rejects or drops a job")
    }
}

/// A [`Turn`] with the default budget.
struct WithTurn {
    mailboxes: Arc<Mailboxes>,
    turn: Turn<Drain>,
}

impl Handler for WithTurn {
    fn new(threads: usize) -> Self {
        let mailboxes = Arc::new(Mailboxes::new(threads));
        let turn = Turn::builder(Drain(Arc::clone(&mailboxes))).yield_to(Inline);
        Self { mailboxes, turn }
    }

    #[inline]
    fn request(&self, thread: usize) {
        self.mailboxes.post(thread);
        if self.turn.record(Demand::soft(0)).must_run() {
            self.turn.join().expect("the executor should accept the job");
        }
    }

    fn handled(&self) -> u64 {
        self.mailboxes.handled()
    }
}

impl Handler for Mutex<u64> {
    fn new(_: usize) -> Self {
        Self::default()
    }

    #[inline]
    fn request(&self, _: usize) {
        *self.lock().unwrap_or_else(PoisonError::into_inner) += 1;
    }

    fn handled(&self) -> u64 {
        *self.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A drain loop guarded by a work-in-progress counter.
struct DrainLoop {
    mailboxes: Mailboxes,
    in_progress: CachePadded<AtomicU64>,
}

impl Handler for DrainLoop {
    fn new(threads: usize) -> Self {
        Self { mailboxes: Mailboxes::new(threads), in_progress: CachePadded::default() }
    }

    #[inline]
    fn request(&self, thread: usize) {
        self.mailboxes.post(thread);
        // AcqRel here and below: publishes requests to the owner, and the state to the next owner.
        if self.in_progress.fetch_add(1, Ordering::AcqRel) != 0 {
            return;
        }
        let mut pending = 1;
        while pending != 0 {
            self.mailboxes.drain();
            pending = self.in_progress.fetch_sub(pending, Ordering::AcqRel) - pending;
        }
    }

    fn handled(&self) -> u64 {
        self.mailboxes.handled()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runner::Effort;

    #[test]
    fn every_case_handles_all_requests() {
        for mut case in group().blocks.into_iter().flat_map(|block| block.cases) {
            case.trial(Effort::Smoke);
        }
    }

    /// Drains before it posts, which leaves the last request unhandled.
    struct Lossy(Mailboxes);

    impl Handler for Lossy {
        fn new(threads: usize) -> Self {
            Self(Mailboxes::new(threads))
        }

        fn request(&self, thread: usize) {
            self.0.drain();
            self.0.post(thread);
        }

        fn handled(&self) -> u64 {
            self.0.handled()
        }
    }

    #[test]
    #[should_panic(expected = "every request should be handled")]
    fn lost_demand_fails_the_trial() {
        trial::<Lossy>(1, 10);
    }
}
