//! The futures `Sink` adapter.

use std::future::poll_fn;
use std::time::Duration;

use folio_executor::{BatchingExecutor, RejectReason, Rejected, SenderSink};
use folio_sync::test_util::{ManualClock, ManualExecutor, ManualTimers};
use futures_util::{SinkExt, StreamExt, stream};

use crate::bounds::bounded;
use crate::support::polled::{Polled, now};
use crate::support::{Log, run_batches};

type Sent = Result<(), Rejected<Option<u64>>>;

fn ready(sink: &mut SenderSink<u64>) -> impl Future<Output = Sent> {
    poll_fn(|context| sink.poll_ready_unpin(context))
}

/// Like `bounded`, but without a weigher, so that a small bound is counted in the queue's word.
fn bounded_by_count(bound: usize) -> (BatchingExecutor<u64>, ManualExecutor, Log<u64>) {
    let delegate = ManualExecutor::new();
    let ran = Log::new();
    let recorded = ran.clone();
    let builder = BatchingExecutor::builder(move |task| recorded.push(task)).max_queued(bound);
    (builder.build(delegate.clone()).unwrap(), delegate, ran)
}

fn closed(task: Option<u64>) -> Sent {
    Err(Rejected::new(task, RejectReason::Closed))
}

#[test]
fn forwarded_stream_keeps_its_order_within_the_bounds() {
    let (executor, delegate, ran) = bounded(|builder| builder.max_queued(2).max_queued_weight(100));
    let mut forward = Polled::waiting(stream::iter(0..5).map(Ok).forward(executor.sender().into_sink()));

    for batch in [[0, 1], [2, 3]] {
        assert_eq!(run_batches(&delegate, &ran), [batch]);
        assert!(forward.is_woken() && forward.poll().is_pending());
    }
    assert_eq!(run_batches(&delegate, &ran), [[4]]);
    assert_eq!(forward.resume(), Ok(()));
    assert_eq!((executor.is_closed(), executor.queued_weight()), (false, 0));
}

#[test]
fn forwarding_a_ready_stream_yields() {
    let (executor, _, _) = bounded(|builder| builder);
    let mut forward = Polled::new(stream::iter(0..1000).map(Ok).forward(executor.sender().into_sink()));
    assert!(forward.poll().is_pending() && forward.is_woken());
    assert_eq!(executor.queued(), 128);
}

#[test]
fn ready_sink_holds_one_slot_until_it_is_closed_or_dropped() {
    let (executor, _, _) = bounded(|builder| builder.max_queued(1));
    let [mut first, mut second] = [(); 2].map(|()| executor.sender().into_sink());
    now(ready(&mut first)).unwrap();
    now(ready(&mut first)).unwrap();
    let waiting = Polled::waiting(ready(&mut second));

    now(first.close()).unwrap();
    waiting.resume().unwrap();
    assert_eq!((now(ready(&mut first)), first.start_send_unpin(1)), (closed(None), closed(Some(1))));

    drop(second);
    assert_eq!(executor.submit(1), Ok(()));
}

#[test]
fn closed_sink_leaves_the_line() {
    let (executor, delegate, _) = bounded(|builder| builder.max_queued(1));
    let mut sink = executor.sender().into_sink();
    executor.submit(1).unwrap();
    drop(Polled::waiting(ready(&mut sink)));

    now(sink.close()).unwrap();
    delegate.run_all();
    assert_eq!(executor.submit(2), Ok(()));
}

#[test]
fn flush_covers_a_task_sent_after_a_cancelled_flush() {
    let (executor, delegate, ran) = bounded(|builder| builder.max_items(1));
    let mut sink = executor.sender().into_sink();
    drop(Polled::waiting(sink.send(1)));
    let send = Polled::waiting(sink.send(2));

    delegate.run_next();
    assert!(!send.is_woken());
    delegate.run_next();
    assert_eq!((send.resume(), ran.take()), (Ok(()), vec![1, 2]));
}

#[test]
fn fed_tasks_wait_for_the_delay_until_the_sink_is_flushed() {
    let timers = ManualTimers::new(&ManualClock::new());
    let (executor, delegate, ran) = bounded(|builder| builder.max_delay(Duration::MAX).timers(timers));
    let mut sink = executor.sender().into_sink();
    for task in [1, 2] {
        now(sink.feed(task)).unwrap();
        delegate.run_all();
    }

    let flush = Polled::waiting(sink.flush());
    assert_eq!(run_batches(&delegate, &ran), [[1, 2]]);
    assert_eq!(flush.resume(), Ok(()));
}

#[test]
fn task_that_cannot_be_queued_is_returned() {
    let (executor, _, _) = bounded(|builder| builder.max_queued(1));
    let [mut ready_sink, mut unready] = [(); 2].map(|()| executor.sender().into_sink());
    now(ready(&mut ready_sink)).unwrap();
    assert_eq!(unready.start_send_unpin(1), Err(Rejected::new(Some(1), RejectReason::Full)));

    executor.close();
    assert_eq!(ready_sink.start_send_unpin(2), closed(Some(2)));
    assert_eq!(now(ready(&mut unready)), closed(None));
}

#[test]
fn flush_succeeds_across_a_finish_but_not_a_shutdown() {
    for is_shut_down in [false, true] {
        let (executor, delegate, _) = bounded(|builder| builder);
        let mut sink = executor.sender().into_sink();
        let send = Polled::waiting(sink.send(1));

        drop(executor.finish());
        if is_shut_down {
            executor.shutdown_now();
        }
        delegate.run_all();
        assert_eq!(send.resume(), if is_shut_down { closed(None) } else { Ok(()) });
    }
}

#[test]
fn flush_and_close_fail_if_the_handler_failed() {
    let delegate = ManualExecutor::new();
    let builder = BatchingExecutor::try_builder(|_: u64| Err("the disk is full"));
    let executor = builder.build(delegate.clone()).unwrap();
    let mut sink = executor.sender().into_sink();
    let send = Polled::waiting(sink.send(1));

    delegate.run_all();
    assert_eq!(send.resume(), closed(None));
    assert_eq!(now(sink.close()), closed(None));
}

#[test]
fn clone_shares_neither_capacity_nor_closing() {
    let (executor, delegate, ran) = bounded(|builder| builder.max_queued(1));
    let mut original = executor.sender().into_sink();
    now(ready(&mut original)).unwrap();

    let mut clone = original.clone();
    let feed = Polled::waiting(clone.feed(1));
    now(original.close()).unwrap();

    assert_eq!(feed.resume(), Ok(()));
    assert_eq!(run_batches(&delegate, &ran), [[1]]);
}

/// `Buffer` calls `poll_ready` each time that its flush is polled.
#[test]
fn idle_buffered_sinks_hold_no_capacity() {
    let (executor, delegate, ran) = bounded(|builder| builder.max_queued(8));
    let mut sinks: Vec<_> = (0..20).map(|_| executor.sender().into_sink().buffer(4)).collect();
    for (task, sink) in (0..).zip(&mut sinks) {
        let send = Polled::waiting(sink.send(task));
        delegate.run_all();
        assert_eq!(send.resume(), Ok(()));
    }

    assert_eq!(ran.len(), 20);
    assert_eq!((0..100).take_while(|&task| executor.submit(task).is_ok()).count(), 8);
}

#[test]
fn start_send_succeeds_after_a_flush_although_the_queue_has_filled() {
    for bound in [1, 8_171, 8_192] {
        let (executor, delegate, ran) = bounded_by_count(bound);
        let fill = || (0..10_000).take_while(|_| executor.submit(0).is_ok()).count();
        let mut sinks = vec![executor.sender().into_sink(); 20];
        for sink in &mut sinks {
            assert_eq!((now(ready(sink)), now(sink.flush())), (Ok(()), Ok(())));
        }
        assert_eq!(fill(), bound);

        for sink in &mut sinks {
            assert_eq!(sink.start_send_unpin(1), Ok(()));
            assert_eq!(sink.start_send_unpin(2), Err(Rejected::new(Some(2), RejectReason::Full)));
        }

        delegate.run_all();
        assert_eq!((ran.take().iter().sum::<u64>(), fill()), (20, bound));
    }
}

/// The count of this bound has no room for an overdraft.
#[test]
fn sink_keeps_a_task_that_cannot_be_queued_until_it_is_polled() {
    const BOUND: usize = 8_191;

    for is_shut_down in [false, true] {
        let (executor, delegate, ran) = bounded_by_count(BOUND);
        let mut sink = executor.sender().into_sink();
        assert_eq!((now(ready(&mut sink)), now(sink.flush())), (Ok(()), Ok(())));
        executor.submit_all(&mut vec![0; BOUND]).unwrap();

        assert_eq!(sink.start_send_unpin(1), Ok(()));
        assert_eq!(sink.start_send_unpin(2), Err(Rejected::new(Some(2), RejectReason::Full)));
        let mut close = Polled::waiting(sink.close());

        if is_shut_down {
            executor.shutdown_now();
            assert_eq!(close.resume(), closed(Some(1)));
        } else {
            delegate.run_all();
            assert!(close.is_woken() && close.poll().is_pending());
            delegate.run_all();
            assert_eq!((close.resume(), ran.take().split_off(BOUND)), (Ok(()), vec![1]));
        }
    }
}

#[test]
fn sink_waits_again_for_the_capacity_that_a_flush_has_released() {
    let (executor, delegate, _) = bounded(|builder| builder.max_queued(1));
    let mut sink = executor.sender().into_sink();
    assert_eq!((now(ready(&mut sink)), now(sink.flush())), (Ok(()), Ok(())));
    executor.submit(0).unwrap();

    let second = Polled::waiting(ready(&mut sink));
    delegate.run_all();
    assert_eq!(second.resume(), Ok(()));
}

#[test]
fn cancelled_reservation_frees_the_capacity_or_the_place_in_the_line() {
    let (executor, _delegate, _) = bounded(|builder| builder.max_queued(1));
    let [mut holder, mut waiter] = [(); 2].map(|()| executor.sender().into_sink());
    assert_eq!(now(ready(&mut holder)), Ok(()));
    drop(Polled::waiting(ready(&mut waiter)));

    waiter.cancel_reservation();
    holder.cancel_reservation();
    assert_eq!(executor.submit(1), Ok(()));
    assert_eq!(holder.start_send_unpin(2), Err(Rejected::new(Some(2), RejectReason::Full)));
}
