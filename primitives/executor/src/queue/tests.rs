//! Single-threaded tests of the queue. A claim that is published later simulates a stalled producer.

use folio_sync::Arc;

use super::word::MAX_USED;
use super::*;

/// Claims one ticket without publishing it.
fn claim<T>(queue: &Queue<T, 2>) -> Claim {
    queue.state.claim(1, MAX_USED).expect("the queue should have capacity")
}

/// Publishes an item, and returns `true` if its producer was elected.
fn publish<T>(queue: &Queue<T, 2>, claim: Claim, item: T, weight: u64) -> bool {
    let is_elected = claim.is_elected();
    // SAFETY: each test has only one queue at a time.
    unsafe { queue.publish(claim, || item, weight) };
    is_elected
}

/// Runs one turn, and returns its items, their weight and how it ended.
fn drain<T>(queue: &Queue<T, 2>) -> (Vec<T>, u64, Ended) {
    let mut turn = queue.try_begin(Limits::NONE).expect("the turn should be available");
    let items = std::iter::from_fn(|| turn.next()).collect();
    (items, turn.weight(), turn.end())
}

#[test]
fn turn_ends_before_its_weight_overflows() {
    let queue = Queue::new(true);
    for item in 0..5 {
        publish(&queue, claim(&queue), item, MAX_WEIGHT);
    }

    assert_eq!(drain(&queue), (vec![0, 1, 2], 3 * MAX_WEIGHT, Ended::Again));
    assert_eq!(drain(&queue), (vec![3, 4], 2 * MAX_WEIGHT, Ended::Idle));
}

#[test]
fn only_the_first_claim_on_an_idle_queue_elects_its_producer() {
    let queue = Queue::new(true);
    assert!(publish(&queue, claim(&queue), 'a', 7));
    let stalled = claim(&queue);
    assert!(!publish(&queue, claim(&queue), 'c', 0));
    assert_eq!(drain(&queue), (vec!['a'], 7, Ended::Again));
    assert_eq!(drain(&queue), (vec![], 0, Ended::Again));

    assert!(!publish(&queue, stalled, 'b', 0));
    assert_eq!(drain(&queue), (vec!['b', 'c'], 0, Ended::Idle));
    assert!(queue.try_begin(Limits::NONE).is_none());
    assert!(publish(&queue, claim(&queue), 'd', 0));
}

#[test]
fn block_is_unreachable_once_the_claims_before_its_retirement_are_taken() {
    let queue = Queue::new(true);
    for _ in 0..2 {
        publish(&queue, claim(&queue), (), 0);
    }
    let [third, fourth] = [(); 2].map(|()| claim(&queue));

    // SAFETY: only a turn frees a block, and this test begins none.
    let first = unsafe { Block::<(), 2>::at(queue.tail.load(Ordering::Relaxed)) }.expect("a block is linked");
    assert!(!first.is_unreachable(Ticket::after(2)), "producers still start from the first block");

    publish(&queue, third, (), 0);
    assert!(!first.is_unreachable(Ticket::after(3)), "the fourth producer may have read the old tail");

    publish(&queue, fourth, (), 0);
    assert!(first.is_unreachable(Ticket::after(4)));
}

#[test]
fn dropping_the_queue_drops_each_pending_item_once() {
    for taken in [0, 3] {
        let queue = Queue::new(true);
        let item = Arc::new(());
        for pushed in 1..=8 {
            publish(&queue, claim(&queue), Arc::clone(&item), 0);
            if pushed == taken {
                assert_eq!(drain(&queue).2, Ended::Idle);
            }
        }
        assert_eq!(Arc::strong_count(&item), 9 - taken);

        drop(queue);
        assert_eq!(Arc::strong_count(&item), 1);
    }
}
