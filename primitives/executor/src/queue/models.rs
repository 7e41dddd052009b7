//! Loom models of the queue, with two slots per block.
//!
//! A producer that must schedule a consumer runs it on its own thread.
#![allow(clippy::disallowed_types, reason = "`std` types hide test bookkeeping from loom")]
#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the model")]

use std::sync::Mutex as StdMutex;
use std::sync::atomic::{AtomicUsize, Ordering};

use folio_sync::test_util::{Model, Tracked, model, spurious_every};
use folio_sync::{Arc, thread};

use super::{Ended, Next, Pushed, Queue};

/// The consumed items, in order.
///
/// Uses a `std` mutex, because a loom mutex would add synchronization that hides races in the queue.
type Log = StdMutex<Vec<u32>>;

type SmallQueue = Queue<Tracked<u32>, 2>;

/// The number of turns that ended on an awaited slot, across all executions.
static AWAITED: AtomicUsize = AtomicUsize::new(0);

/// Consumes up to `max_items` items per turn, for as long as this thread can take the turn.
fn consume(queue: &SmallQueue, log: &Log, max_items: usize) {
    while let Some(mut turn) = queue.begin() {
        for _ in 0..max_items {
            let Next::Item(item, _) = turn.next() else { break };
            log.lock().unwrap().push(*item.get());
        }
        match turn.end().0 {
            Ended::Idle => break,
            Ended::Awaited => {
                AWAITED.fetch_add(1, Ordering::Relaxed);
                break;
            }
            Ended::Again => {}
        }
    }
}

fn push(queue: &SmallQueue, log: &Log, item: u32, max_items: usize) {
    if let Pushed::MustSchedule(_) = queue.push(Tracked::new(item), 0, u32::MAX).unwrap() {
        consume(queue, log, max_items);
    }
}

/// Pushes each list from its own thread (the last from this one), then checks the consumed items.
fn race(queue: &Arc<SmallQueue>, log: &Arc<Log>, pushes: &[&'static [u32]], max_items: usize) {
    let (here, elsewhere) = pushes.split_last().unwrap();
    let threads: Vec<_> = elsewhere
        .iter()
        .map(|&items| {
            let (queue, log) = (Arc::clone(queue), Arc::clone(log));
            thread::spawn(move || items.iter().for_each(|&item| push(&queue, &log, item, max_items)))
        })
        .collect();
    here.iter().for_each(|&item| push(queue, log, item, max_items));
    for thread in threads {
        thread.join().unwrap();
    }
    check(queue, log, pushes);
}

/// Asserts that each pushed item was consumed once, in its producer's order. Ignores setup items (90 and up).
fn check(queue: &SmallQueue, log: &Log, pushes: &[&[u32]]) {
    assert_eq!(queue.word().pending(), 0, "no item may remain pending");
    let order = log.lock().unwrap().clone();
    let mut sorted = order.clone();
    sorted.sort_unstable();
    let mut expected: Vec<u32> = pushes.iter().flat_map(|items| items.iter().copied()).collect();
    expected.extend(order.iter().filter(|item| **item >= 90));
    expected.sort_unstable();
    assert_eq!(sorted, expected, "each item must be consumed exactly once");
    for items in pushes {
        let mine: Vec<u32> = order.iter().copied().filter(|item| items.contains(item)).collect();
        assert_eq!(mine, *items, "each producer's items must stay in order");
    }
}

fn small_queue() -> (Arc<SmallQueue>, Arc<Log>) {
    (Arc::new(Queue::new()), Arc::new(StdMutex::new(Vec::new())))
}

#[test]
fn two_producers_racing_the_consumer() {
    Model::new("two producers racing the consumer").at_every_step().check(|| {
        let (queue, log) = small_queue();
        race(&queue, &log, &[&[1], &[2]], 8);
    });
    assert!(AWAITED.load(Ordering::Relaxed) > 0, "at least one execution must await an unwritten slot");
}

/// Two producers race while every third weak compare-and-set fails spuriously.
#[test]
fn two_producers_with_spurious_failures() {
    Model::new("two producers with spurious failures").at_every_step().check(|| {
        let _spurious = spurious_every(3);
        let (queue, log) = small_queue();
        race(&queue, &log, &[&[1], &[2]], 8);
    });
}

/// An item pushed while a batch is ending is still consumed.
#[test]
fn push_racing_the_end_of_a_batch() {
    Model::new("push racing the end of a batch").at_every_step().check(|| {
        let (queue, log) = small_queue();
        race(&queue, &log, &[&[1, 2], &[3]], 8);
    });
}

/// A batch ends at an unwritten slot, whose producer takes over the turn while a third thread pushes.
#[test]
fn producer_of_an_unwritten_slot_takes_over_the_turn() {
    model("producer of an unwritten slot takes over the turn", || {
        let (queue, log) = small_queue();
        let only_pushes = {
            let queue = Arc::clone(&queue);
            thread::spawn(move || queue.push(Tracked::new(90), 0, u32::MAX).unwrap())
        };
        let consumes = {
            let queue = Arc::clone(&queue);
            let log = Arc::clone(&log);
            thread::spawn(move || push(&queue, &log, 1, 8))
        };
        let mine = queue.push(Tracked::new(2), 0, u32::MAX).unwrap();
        consumes.join().unwrap();
        let other = only_pushes.join().unwrap();
        if mine != Pushed::Joined || other != Pushed::Joined {
            consume(&queue, &log, 8);
        }
        assert_eq!(queue.word().pending(), 0, "no item may remain pending");
        let mut items = log.lock().unwrap().clone();
        items.sort_unstable();
        assert_eq!(items, [1, 2, 90], "each item must be consumed exactly once");
    });
}

/// A thread that synchronizes only through the state word can take an available turn.
#[test]
fn turn_taken_by_an_unrelated_thread() {
    Model::new("turn taken by an unrelated thread").at_every_step().check(|| {
        let (queue, log) = small_queue();
        let unrelated = {
            let queue = Arc::clone(&queue);
            let log = Arc::clone(&log);
            thread::spawn(move || consume(&queue, &log, 1))
        };
        for item in 1..=3 {
            push(&queue, &log, item, 1);
        }
        unrelated.join().unwrap();
        check(&queue, &log, &[&[1, 2, 3]]);
    });
}

#[test]
fn next_batch_consumes_items_beyond_the_limit() {
    Model::new("next batch consumes items beyond the limit").at_every_step().check(|| {
        let (queue, log) = small_queue();
        race(&queue, &log, &[&[1], &[2, 3]], 1);
    });
}

/// The items span a block boundary and race with another push.
#[test]
fn items_pushed_together_stay_contiguous() {
    Model::new("items pushed together stay contiguous").at_every_step().check(|| {
        let (queue, log) = small_queue();
        push(&queue, &log, 90, 8);
        let together = {
            let queue = Arc::clone(&queue);
            let log = Arc::clone(&log);
            thread::spawn(move || {
                let mut items = vec![Tracked::new(1), Tracked::new(2)];
                if let Pushed::MustSchedule(_) =
                    queue.push_all(&mut items.drain(..), &[0, 0], u32::MAX).unwrap()
                {
                    consume(&queue, &log, 1);
                }
            })
        };
        push(&queue, &log, 3, 8);
        together.join().unwrap();
        check(&queue, &log, &[&[1, 2], &[3]]);
        let order = log.lock().unwrap().clone();
        assert!(order.windows(2).any(|two| two == [1, 2]), "the items must be contiguous: {order:?}");
    });
}

/// Producers link and enter new blocks while the consumer frees old ones.
#[test]
fn blocks_linked_and_freed_concurrently() {
    Model::new("blocks linked and freed concurrently").at_every_step().check(|| {
        let (queue, log) = small_queue();
        push(&queue, &log, 90, 8);
        race(&queue, &log, &[&[1, 2], &[3]], 8);
    });
}

/// A producer stalls after its claim while another moves the tail past its block.
#[test]
fn tail_moved_past_a_claimed_ticket() {
    Model::new("tail moved past a claimed ticket").at_every_step().check(|| {
        let (queue, log) = small_queue();
        push(&queue, &log, 90, 8);
        let other = {
            let queue = Arc::clone(&queue);
            thread::spawn(move || queue.push(Tracked::new(1), 0, u32::MAX).unwrap())
        };
        let mine = queue.push(Tracked::new(2), 0, u32::MAX).unwrap();
        let other = other.join().unwrap();
        assert!(mine != Pushed::Joined || other != Pushed::Joined);
        consume(&queue, &log, 8);
        let mut items = log.lock().unwrap().clone();
        items.sort_unstable();
        assert_eq!(items, [1, 2, 90]);
    });
}

/// Three producers race at a block boundary, and one starts from a tail that another has just moved.
#[test]
fn producers_racing_at_a_block_boundary() {
    model("producers racing at a block boundary", || {
        let (queue, log) = small_queue();
        push(&queue, &log, 90, 8);
        let threads = [1, 2].map(|item| {
            let queue = Arc::clone(&queue);
            thread::spawn(move || queue.push(Tracked::new(item), 0, u32::MAX).unwrap())
        });
        let _scheduled = queue.push(Tracked::new(3), 0, u32::MAX).unwrap();
        for thread in threads {
            let _scheduled = thread.join().unwrap();
        }
        consume(&queue, &log, 8);
        let mut items = log.lock().unwrap().clone();
        items.sort_unstable();
        assert_eq!(items, [1, 2, 3, 90]);
    });
}

/// Two producers find the tail block full. One moves the tail, and the old block must stay allocated while
/// the other can access it.
#[test]
fn old_tail_block_outlives_its_producers() {
    Model::new("old tail block outlives its producers").at_every_step().check(|| {
        let (queue, log) = small_queue();
        push(&queue, &log, 90, 8);
        push(&queue, &log, 91, 8);
        race(&queue, &log, &[&[1], &[2]], 8);
        push(&queue, &log, 92, 8);
        push(&queue, &log, 93, 8);
    });
}

/// The old tail block can be freed before a later claim is published, so that claim must start from the new tail.
#[test]
fn claim_after_a_release_avoids_the_released_block() {
    model("claim after a release avoids the released block", || {
        let (queue, log) = small_queue();
        push(&queue, &log, 90, 8);
        push(&queue, &log, 91, 8);
        let other = {
            let queue = Arc::clone(&queue);
            thread::spawn(move || queue.push(Tracked::new(1), 0, u32::MAX).unwrap())
        };
        push(&queue, &log, 2, 8);

        if other.join().unwrap() != Pushed::Joined {
            consume(&queue, &log, 8);
        }
        check(&queue, &log, &[&[1], &[2]]);
    });
}

/// A turn stops at a written slot and is offered. The thread that takes it frees the slot's block.
#[test]
fn offered_turn_frees_the_block_of_the_previous_turn() {
    Model::new("offered turn frees the block of the previous turn").at_every_step().check(|| {
        let (queue, log) = small_queue();
        for item in 1..=3 {
            let _scheduled = queue.push(Tracked::new(item), 0, u32::MAX).unwrap();
        }
        let other = {
            let queue = Arc::clone(&queue);
            let log = Arc::clone(&log);
            thread::spawn(move || consume(&queue, &log, 8))
        };
        consume(&queue, &log, 1);

        other.join().unwrap();
        check(&queue, &log, &[&[1, 2, 3]]);
    });
}

/// Producers race into the block in which tickets wrap from `u32::MAX` to 0.
#[test]
fn tickets_wrap_around() {
    const START: u32 = u32::MAX - 1;
    model("tickets wrap around", || {
        let (queue, log) = small_queue();
        queue.state.word.store(u64::from(START) * super::TICKET, Ordering::Relaxed);
        // SAFETY: the queue is empty and not shared yet.
        queue.consumer.with_mut(|place| unsafe { (*place).head = START });
        // SAFETY: as above, and `first` returns a live block.
        unsafe { (*queue.first()).start = START };
        push(&queue, &log, 90, 8);
        race(&queue, &log, &[&[1], &[2]], 8);
    });
}

/// Dropping a queue drops each remaining item exactly once.
#[test]
fn dropped_queue_drops_its_items() {
    Model::new("dropped queue").few_executions("single-threaded; only checks for leaks").check(|| {
        let queue: SmallQueue = Queue::new();
        for item in 0..3 {
            let _scheduled = queue.push(Tracked::new(item), 0, u32::MAX).unwrap();
        }
        let mut turn = queue.begin().unwrap();
        assert!(matches!(turn.next(), Next::Item(..)));
        assert_eq!(turn.end().0, Ended::Again);
    });
}
