//! Loom models of the queue, with two slots per block. The tickets wrap around after the first block.
#![allow(clippy::disallowed_types, reason = "`std` types hide test bookkeeping from loom")]
#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the model")]

use std::sync::atomic::AtomicU32;
use std::sync::{Arc, Mutex};
use std::task::Waker;

use folio_sync::atomic::{AtomicBool, Ordering};
use folio_sync::test_util::{Model, Tracked, spurious_every};

use super::block::Block;
use super::word::{CLOSED, FINISH, IDLE, MAX_USED, RUNNING, Ticket};
use super::{Ended, Limits, Queue, Turn};
use crate::models::{Woken, in_thread, model, small_model};

const SLOTS: usize = 2;

type Item = Tracked<u32>;

/// A queue, and a record of what has happened to it.
struct Watched {
    queue: Queue<Item, SLOTS>,
    taken: Mutex<Vec<u32>>,
    /// The number of elections, less that of the turns that have ended idle.
    duties: AtomicU32,
}

impl Watched {
    fn new(is_idle: bool) -> Arc<Self> {
        Arc::new(Self { queue: Queue::new(is_idle), taken: Mutex::default(), duties: AtomicU32::new(0) })
    }

    /// Returns a queue whose consumers compete, after `items` have been pushed.
    fn with_items(items: &[u32]) -> Arc<Self> {
        let watched = Self::new(true);
        watched.push(items);
        watched
    }

    /// Returns an idle queue whose only block is used up by the items 1 and 2.
    fn at_a_boundary() -> Arc<Self> {
        let watched = Self::with_items(&[1, 2]);
        watched.run_turn(2);
        watched
    }

    /// Pushes `items` with one claim, and wakes the consumer's waiter if elected.
    fn push(&self, items: &[u32]) {
        let claim = self.queue.state.claim(items.len().try_into().unwrap(), MAX_USED).unwrap();
        let items = items.iter().map(|item| (Tracked::new(*item), 0));

        // SAFETY: the claim is of this queue.
        let election = unsafe { self.queue.election(&claim) };
        // SAFETY: it has one ticket for each item.
        unsafe { self.queue.publish_all(claim, items) };

        if let Some(election) = election {
            self.duties.fetch_add(1, Ordering::Relaxed);
            election.waiter.into_iter().for_each(Waker::wake);
        }
    }

    fn take_all(&self, turn: &mut Turn<'_, Item, SLOTS>) {
        while let Some(item) = turn.next() {
            let item = *item.get();
            self.taken.lock().unwrap().push(item);
        }
    }

    /// Competes for a turn, as a job does.
    fn run_turn(&self, max_items: u32) -> Option<Ended> {
        let mut turn = self.queue.try_begin(Limits { max_items, ..Limits::NONE })?;
        self.take_all(&mut turn);
        self.queue.state.release(turn.len());

        let ended = turn.end();
        if ended == Ended::Idle {
            self.duties.fetch_sub(1, Ordering::Relaxed);
        }
        Some(ended)
    }

    /// Takes the published items, as a receiver does, and returns their number.
    fn receive(&self) -> u32 {
        // SAFETY: only the model's main thread receives.
        let mut turn = unsafe { self.queue.begin(self.queue.state.load(), Limits::NONE) };
        self.take_all(&mut turn);
        let count = turn.len();
        turn.commit();
        count
    }

    /// Returns the flag of a new waiter, or `None` if the receiver must not sleep.
    fn sleep(&self) -> Option<Arc<Woken>> {
        let woken = Woken::new();
        // SAFETY: only the model's main thread receives.
        unsafe { self.queue.sleep(&woken.waiter()) }.then_some(woken)
    }

    fn close(&self) {
        self.queue.state.set(CLOSED);
        // SAFETY: the queue is closed.
        if let Some(waiter) = unsafe { self.queue.interrupt_sleep() } {
            waiter.wake();
        }
    }

    /// Checks a queue that has had the items from 1 to `count`, and takes the rest. Returns the order of all.
    fn drain(&self, count: u32) -> Vec<u32> {
        let word = self.queue.state.load();
        assert_eq!(word.ticket(), Ticket::after(count.into()), "a claim was lost");
        assert!(!word.has(RUNNING), "a turn has not ended");
        assert_eq!(
            self.duties.load(Ordering::Relaxed),
            u32::from(!word.has(IDLE)),
            "one thread must be elected"
        );

        // SAFETY: the tail is never freed.
        let tail = unsafe { Block::<Item, SLOTS>::at(self.queue.tail.load(Ordering::Relaxed)) }.unwrap();
        assert!(tail.holds(Ticket::after((count - 1).into())), "the tail is not the newest block");

        assert_ne!(self.run_turn(count), Some(Ended::Again), "an item was not published");
        assert_eq!(self.queue.state.load().used(), 0);

        let order = self.taken.lock().unwrap().clone();
        let mut sorted = order.clone();
        sorted.sort_unstable();
        assert_eq!(sorted, (1..=count).collect::<Vec<_>>(), "each item must be taken exactly once");
        order
    }
}

fn race_for_the_first_block() {
    let watched = Watched::new(true);
    let other = in_thread(&watched, |watched| watched.push(&[1]));
    watched.push(&[2]);

    other.join().unwrap();
    watched.drain(2);
}

#[test]
fn two_producers_link_the_first_block_and_one_is_elected() {
    model("two producers link the first block", race_for_the_first_block);
}

#[test]
fn claim_is_retried_after_a_spurious_failure() {
    model("claim is retried after a spurious failure", || {
        let _spurious = spurious_every(2);
        race_for_the_first_block();
    });
}

#[test]
fn push_racing_a_turn_is_taken_or_elected() {
    model("push racing a turn is taken or elected", || {
        let watched = Watched::with_items(&[1]);
        let producer = in_thread(&watched, |watched| watched.push(&[2]));
        watched.run_turn(2);

        producer.join().unwrap();
        assert_eq!(watched.drain(2), [1, 2]);
    });
}

#[test]
fn push_racing_a_turn_that_leaves_items() {
    model("push racing a turn that leaves items", || {
        let watched = Watched::with_items(&[1, 2]);
        let producer = in_thread(&watched, |watched| watched.push(&[3]));
        assert_eq!(watched.run_turn(1), Some(Ended::Again));

        producer.join().unwrap();
        assert_eq!(watched.drain(3), [1, 2, 3]);
    });
}

/// The consumer finds the first block from a tail that may have left it.
#[test]
fn first_turn_racing_a_run_of_two_blocks() {
    model("first turn racing a run of two blocks", || {
        let watched = Watched::new(true);
        let consumer = in_thread(&watched, |watched| watched.run_turn(3));
        watched.push(&[1, 2, 3]);

        consumer.join().unwrap();
        assert_eq!(watched.drain(3), [1, 2, 3]);
    });
}

/// The later turn continues at the position of the earlier one, and frees its block.
#[test]
fn competing_consumers_take_turns() {
    model("competing consumers take turns", || {
        let watched = Watched::with_items(&[1, 2, 3]);
        let other = in_thread(&watched, |watched| watched.run_turn(2));
        watched.run_turn(2);

        other.join().unwrap();
        assert_eq!(watched.drain(3), [1, 2, 3]);
    });
}

#[test]
fn elected_producer_continues_after_the_last_turn() {
    model("elected producer continues after the last turn", || {
        let watched = Watched::with_items(&[1]);
        let consumer = in_thread(&watched, |watched| watched.run_turn(2));
        watched.push(&[2]);
        watched.run_turn(2);

        consumer.join().unwrap();
        assert_eq!(watched.drain(2), [1, 2]);
    });
}

/// A producer that stalls must walk back to its block, and must not move the tail back.
#[test]
fn tail_moves_past_a_stalled_producer() {
    model("tail moves past a stalled producer", || {
        let watched = Watched::at_a_boundary();
        let other = in_thread(&watched, |watched| watched.push(&[3]));
        watched.push(&[4, 5]);

        other.join().unwrap();
        assert!(watched.drain(5).windows(2).any(|pair| pair == [4, 5]), "a run must stay contiguous");
    });
}

/// The old block must outlive a producer that claimed before the move, and a later claim must not start from it.
#[test]
fn old_block_is_freed_after_its_last_producer() {
    Model::new("old block is freed after its last producer").check(|| {
        let watched = Watched::at_a_boundary();
        let other = in_thread(&watched, |watched| watched.push(&[3]));
        watched.push(&[4]);
        watched.run_turn(2);

        other.join().unwrap();
        watched.drain(4);
    });
}

#[test]
fn two_producers_racing_the_consumer_at_a_block_boundary() {
    Model::new("two producers racing the consumer at a block boundary").check(|| {
        let watched = Watched::with_items(&[1, 2]);
        let one = in_thread(&watched, |watched| watched.push(&[3]));
        let two = in_thread(&watched, |watched| watched.push(&[4]));
        watched.run_turn(4);

        one.join().unwrap();
        two.join().unwrap();
        watched.drain(4);
    });
}

#[test]
fn finish_racing_the_last_turn_ends_the_queue_once() {
    model("finish racing the last turn ends the queue once", || {
        let watched = Watched::with_items(&[1]);
        let consumer = in_thread(&watched, |watched| watched.run_turn(1));
        watched.queue.state.set(CLOSED | FINISH);
        let own = if watched.queue.state.clear_idle() { watched.run_turn(1) } else { None };

        let endings = [own, consumer.join().unwrap()];
        assert_eq!(endings.iter().filter(|ended| **ended == Some(Ended::Finished)).count(), 1);
        assert_eq!(watched.run_turn(1), None);
    });
}

/// Sleeps twice, each time with a new waiter, while another thread runs `event`.
fn sleep_beside(event: fn(&Watched)) -> Arc<Watched> {
    let watched = Watched::new(false);
    let other = in_thread(&watched, event);
    let first = watched.sleep();
    let last = watched.sleep();

    other.join().unwrap();
    assert!(last.as_ref().is_none_or(|woken| woken.is_set()), "a wake-up was lost");
    assert!(!first.iter().chain(&last).any(Woken::is_retained));
    watched
}

#[test]
fn push_racing_a_change_of_waiter_wakes_the_last() {
    model("push racing a change of waiter wakes the last", || {
        assert_eq!(sleep_beside(|watched| watched.push(&[1])).receive(), 1);
    });
}

#[test]
fn close_racing_a_change_of_waiter_wakes_the_last() {
    model("close racing a change of waiter wakes the last", || {
        assert!(sleep_beside(Watched::close).queue.state.load().has(CLOSED));
    });
}

/// The receiver is polled without a wake-up, and stores its next waiter as soon as it has the item.
#[test]
fn receiver_reuses_the_cell_after_the_elected_producer() {
    model("receiver reuses the cell after the elected producer", || {
        let watched = Watched::new(false);
        watched.sleep().unwrap();
        let producer = in_thread(&watched, |watched| watched.push(&[1]));
        let received = watched.receive();
        let asleep = watched.sleep();

        producer.join().unwrap();
        assert!(asleep.is_none_or(|woken| woken.is_set() == (received == 0)));
        assert_eq!(received + watched.receive(), 1);
    });
}

#[test]
fn push_racing_an_interrupted_sleep_releases_the_waiter() {
    model("push racing an interrupted sleep releases the waiter", || {
        let watched = Watched::new(false);
        let woken = watched.sleep().unwrap();
        let producer = in_thread(&watched, |watched| watched.push(&[1]));
        // SAFETY: this thread is the only consumer.
        let is_returned = unsafe { watched.queue.interrupt_sleep() }.is_some();

        producer.join().unwrap();
        assert_ne!(is_returned, woken.is_set());
        assert_eq!(watched.receive(), 1);
    });
}

#[test]
fn outstanding_tickets_are_never_older_than_the_taken_ones() {
    small_model("outstanding tickets are never older than the taken ones", || {
        let watched = Watched::new(false);
        let observer = in_thread(&watched, |watched| watched.queue.outstanding().1);
        watched.push(&[1]);
        watched.receive();

        assert!(observer.join().unwrap().end <= 1);
    });
}

#[test]
fn closed_flag_publishes_what_preceded_it() {
    small_model("closed flag publishes what preceded it", || {
        let shared = Arc::new((Queue::<Item, SLOTS>::new(true), AtomicBool::new(false)));
        let observer = in_thread(&shared, |(queue, cause)| {
            assert!(!queue.state.load().has(CLOSED) || cause.load(Ordering::Relaxed));
        });
        shared.1.store(true, Ordering::Relaxed);
        shared.0.state.set(CLOSED);

        observer.join().unwrap();
    });
}

#[test]
fn dropped_queue_drops_its_items() {
    Model::new("dropped queue drops its items").few_executions("one thread checks for leaks").check(|| {
        assert_eq!(Watched::with_items(&[1, 2, 3]).run_turn(1), Some(Ended::Again));
    });
}
