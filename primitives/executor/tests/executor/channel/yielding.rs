//! Loops over several futures, in which one branch's `Pending` does not suspend the task.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;

use folio_executor::{Receiver, Sender, channel};
use futures_util::{StreamExt, stream};

use crate::support::BUDGET;

const BACKLOG: usize = 8 * BUDGET;
/// The most branches of a task here. Each one that was pending before the budget ran out may complete once more.
const BRANCHES: usize = 40;

fn backlog(tasks: usize) -> (Sender<u8>, Receiver<u8>) {
    let (sender, receiver) = channel().max_items(1).max_queued(tasks.max(1)).open().unwrap();
    sender.submit_all(&mut vec![0; tasks]).unwrap();
    (sender, receiver)
}

/// Calls `round` for half a backlog, and asserts that its task is suspended at least once for each budget.
fn assert_yields(mut round: impl AsyncFnMut()) {
    let rounds = std::cell::Cell::new(0);
    let mut task = pin!(async {
        while rounds.get() < BACKLOG / 2 {
            round().await;
            rounds.set(rounds.get() + 1);
        }
    });

    // Without tokio's own budget, this checks what any runtime gets.
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    runtime.block_on(tokio::task::unconstrained(poll_fn(|context| {
        let before = rounds.get();
        let polled = task.as_mut().poll(context);
        let count = rounds.get() - before;
        assert!(count <= BUDGET + BRANCHES, "{count} rounds had no suspension");
        polled
    })));
}

#[test]
fn select_over_two_backlogs_yields() {
    let (_one, mut one) = backlog(BACKLOG);
    let (_two, mut two) = backlog(BACKLOG);
    assert_yields(async || {
        tokio::select! {
            task = one.recv_one() => assert!(task.is_some()),
            batch = two.recv() => assert!(batch.is_some()),
        }
    });
}

#[test]
fn select_beside_a_wait_for_capacity_yields() {
    let (full, _unread) = backlog(1);
    let (_sender, mut receiver) = backlog(BACKLOG);
    assert_yields(async || {
        tokio::select! {
            biased;
            _ = full.reserve() => panic!("the queue has no capacity"),
            task = receiver.recv_one() => assert!(task.is_some()),
        }
    });
}

#[test]
fn select_over_submissions_yields() {
    let (one, _one) = channel().open().unwrap();
    let (two, _two) = channel().open().unwrap();
    assert_yields(async || {
        tokio::select! {
            result = one.submit_async(1) => result.unwrap(),
            permit = two.reserve() => permit.unwrap().submit(2).unwrap(),
        }
    });
}

/// The first receiver's waits end again and again, although its task is never suspended.
#[test]
fn select_beside_a_receiver_that_often_waits_yields() {
    let (trickle, mut seldom) = channel().open().unwrap();
    let (_sender, mut busy) = backlog(BACKLOG);
    assert_yields(async || {
        tokio::select! {
            biased;
            task = poll_fn(|context| seldom.poll_recv_one(context)) => assert!(task.is_some()),
            task = busy.recv_one() => trickle.submit(task).unwrap(),
        }
    });
}

#[test]
fn polling_many_backlogs_in_a_fixed_order_yields() {
    let mut channels: Vec<_> = (0..BRANCHES).map(|_| backlog(BACKLOG)).collect();
    assert_yields(async || {
        poll_fn(|context| {
            let is_ready =
                channels.iter_mut().any(|(_, receiver)| receiver.poll_recv_one(context).is_ready());
            if is_ready { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    });
}

/// Each stream has a waker of its own, and is polled again at once if it wakes itself.
#[test]
fn merged_streams_yield() {
    for backlogs in [[BACKLOG, 0, 0], [BACKLOG, BACKLOG, 0], [BACKLOG; 3]] {
        let (_senders, receivers): (Vec<_>, Vec<_>) = backlogs.into_iter().map(backlog).unzip();
        let into_stream =
            |mut tasks: Receiver<u8>| stream::poll_fn(move |context| tasks.poll_recv_one(context));
        let mut merged = stream::select_all(receivers.into_iter().map(into_stream));
        assert_yields(async || assert!(merged.next().await.is_some()));
    }
}

#[tokio::test]
async fn busy_branch_does_not_starve_the_next() {
    let (_one, mut first) = backlog(BACKLOG);
    let (two, mut second) = backlog(BACKLOG);
    let take = async |receiver: &mut Receiver<u8>| {
        for _ in 0..BACKLOG / 2 {
            receiver.recv_one().await.unwrap();
        }
    };

    // Unlike tokio's `join!`, this always polls the first branch first.
    tokio::task::unconstrained(futures_util::future::select(pin!(take(&mut first)), pin!(take(&mut second))))
        .await;
    assert!(two.queued() < BACKLOG * 3 / 4, "the second branch has {} tasks left", two.queued());
}

#[tokio::test]
async fn branch_that_is_always_ready_does_not_win_for_ever() {
    let (sender, _receiver) = channel().open().unwrap();
    let (backlog, mut receiver) = backlog(BACKLOG);
    for _ in 0..2 * BACKLOG {
        tokio::select! {
            biased;
            result = sender.submit_async(0) => result.unwrap(),
            () = async {} => {}
        }
    }
    for _ in 0..2 * BACKLOG {
        tokio::select! {
            biased;
            _task = receiver.recv_one() => {}
            () = async {} => {}
        }
    }
    assert!(sender.queued() > BACKLOG && backlog.queued() == 0);
}

#[cfg(feature = "tokio")]
#[tokio::test]
async fn select_with_any_other_branch_spends_the_budget_of_tokio() {
    let (sender, mut receiver) = backlog(BACKLOG);
    let other = tokio::spawn(async move { sender.queued() });
    for _ in 0..BACKLOG {
        tokio::select! {
            biased;
            _task = receiver.recv_one() => {}
            () = async {} => {}
        }
    }
    assert!(other.await.unwrap() >= BACKLOG - 128);
}

#[cfg(feature = "tokio")]
#[tokio::test]
async fn timeout_interrupts_a_backlog_as_soon_as_with_a_channel_of_tokio() {
    use std::time::Duration;

    let (sender, mut receiver) = backlog(BACKLOG);
    let drain = async {
        // The timer starts at the end of the first poll, and has expired before the second ends.
        while receiver.recv_one().await.is_some() {
            std::thread::sleep(Duration::from_micros(50));
        }
    };
    assert!(tokio::time::timeout(Duration::from_millis(1), drain).await.is_err());
    assert!(sender.queued() >= BACKLOG - 512, "the timer fired with {} tasks left", sender.queued());
}
