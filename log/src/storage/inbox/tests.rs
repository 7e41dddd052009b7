//! Tests of the inbox on real threads.
#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

use std::time::Duration;

use folio_sync::Arc;

use super::*;

/// Returns an inbox that defers wake-ups, and its parked consumer, which receives once.
fn deferring() -> (Arc<Inbox<u8>>, thread::JoinHandle<Vec<u8>>) {
    let inbox = Arc::new(Inbox::new(InboxLimits { max_items: 3, max_weight: 10 }));
    inbox.allow_deferred_wakes();
    let receiving = Arc::clone(&inbox);
    let consumer = thread::spawn(move || {
        let mut received = Vec::new();
        receiving.recv_all(&mut received);
        received
    });
    folio_test_support::wait_until("the consumer waits", || inbox.state.lock().waiter.is_some());
    (inbox, consumer)
}

#[test]
fn a_scope_wakes_the_consumer_at_its_end_even_if_it_has_no_time_left() {
    for has_time_left in [true, false] {
        let (inbox, consumer) = deferring();
        let mut is_first_call = true;
        let has_time = || std::mem::take(&mut is_first_call) || has_time_left;
        inline::scope(has_time, || {
            inbox.try_push(1, 1).unwrap();
            thread::sleep(Duration::from_millis(20));
            inbox.try_push(2, 1).unwrap();
        });
        assert_eq!(consumer.join().unwrap(), [1, 2]);
    }
}

#[test]
fn a_close_or_another_threads_push_does_not_wait_for_the_scope() {
    let actions: [fn(&Inbox<u8>); 3] = [
        Inbox::close,
        |inbox| inbox.try_push(2, 1).unwrap(),
        |inbox| inline::scope(|| true, || inbox.try_push(2, 1).unwrap()),
    ];
    for action in actions {
        let (inbox, consumer) = deferring();
        let body = || {
            inbox.try_push(1, 1).unwrap();
            let other = Arc::clone(&inbox);
            thread::spawn(move || action(&other)).join().unwrap();
            consumer.join().unwrap()
        };
        assert_eq!(inline::scope(|| true, body)[0], 1);
    }
}

#[test]
fn items_in_progress_count_toward_limits_until_the_next_receive() {
    let inbox = Inbox::new(InboxLimits { max_items: 3, max_weight: 10 });
    inbox.try_push(1, 100).unwrap();
    assert_eq!(inbox.try_push(2, 1), Err((2, StoreError::Busy)), "the weight limit should apply");
    let mut received = Vec::new();
    assert!(inbox.recv_all(&mut received));
    assert_eq!(inbox.try_push(2, 1), Err((2, StoreError::Busy)), "in-progress items should count");
    received.clear();
    inbox.try_recv_all(&mut received);
    assert_eq!(received, []);
    (0..3).for_each(|n| inbox.try_push(n, 1).unwrap());
    assert_eq!(inbox.try_push(3, 1), Err((3, StoreError::Busy)), "the item limit should apply");
    inbox.close();
    assert_eq!(inbox.try_push(3, 1), Err((3, StoreError::Shut)));
    assert!(inbox.recv_all(&mut received));
    assert_eq!(received, [0, 1, 2]);
    received.clear();
    assert!(!inbox.recv_all(&mut received));
}

#[test]
fn linger_ends_when_the_batch_is_complete_or_cannot_grow() {
    let limits = InboxLimits { max_items: 3, max_weight: 10 };
    let timeout = Duration::from_secs(100_000);
    let received = |weights: &[usize], enough: usize, close: bool| {
        let inbox = Arc::new(Inbox::new(limits));
        inbox.try_push(1, 1).unwrap();
        let mut received = Vec::new();
        assert!(inbox.recv_all(&mut received));
        let sender = Arc::clone(&inbox);
        let weights = weights.to_vec();
        let producer = thread::spawn(move || {
            let rejected = weights.iter().filter(|&&weight| sender.try_push(weight, weight).is_err()).count();
            if close {
                sender.close();
            }
            rejected
        });
        let mut sum = 0;
        inbox.linger(&mut received, timeout, |items| {
            sum += items.iter().sum::<usize>();
            sum >= enough
        });
        let rejected = producer.join().unwrap();
        inbox.try_recv_all(&mut Vec::new());
        (received, rejected)
    };
    assert_eq!(received(&[], 1, false), (vec![1], 0), "the initial batch is enough");
    assert_eq!(received(&[4], 5, false), (vec![1, 4], 0), "a later item completes the batch");
    assert_eq!(received(&[2, 2], 100, false), (vec![1, 2, 2], 0), "the item limit is reached");
    assert_eq!(received(&[5, 6], 100, false), (vec![1, 5], 1), "the weight limit is reached");
    assert_eq!(received(&[5], 100, true), (vec![1, 5], 0), "the inbox is closed");
}

#[test]
fn concurrent_items_arrive_once_and_in_per_thread_order() {
    let inbox = Arc::new(Inbox::new(InboxLimits { max_items: usize::MAX, max_weight: usize::MAX }));
    let threads: Vec<_> = (0..3_u32)
        .map(|thread| {
            let inbox = Arc::clone(&inbox);
            thread::spawn(move || (0..2000_u32).for_each(|n| inbox.try_push((thread, n), 1).unwrap()))
        })
        .collect();
    let closer = Arc::clone(&inbox);
    let closer = thread::spawn(move || {
        for thread in threads {
            thread.join().unwrap();
        }
        closer.close();
    });
    let mut next = [0; 3];
    let mut received = Vec::new();
    while inbox.recv_all(&mut received) {
        for (thread, n) in received.drain(..) {
            assert_eq!(next[thread as usize], n);
            next[thread as usize] += 1;
        }
    }
    assert_eq!(next, [2000; 3]);
    closer.join().unwrap();
}
