//! The futures `Sink` adapter.

use std::future::poll_fn;
use std::time::Duration;

use folio_executor::{BatchingExecutor, FinishError, RejectReason, Rejected, SenderSink, channel};
use folio_sync::test_util::{ManualClock, ManualExecutor, ManualTimers};
use futures_util::{SinkExt, StreamExt, stream};

use crate::bounds::bounded;
use crate::support::polled::{Polled, now};
use crate::support::{BUDGET, Log, run_batches};

type Sent = Result<(), Rejected<Option<u64>>>;

fn ready(sink: &mut SenderSink<u64>) -> impl Future<Output = Sent> {
    poll_fn(|context| sink.poll_ready_unpin(context))
}

/// Like `bounded`, but without a weigher.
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

    assert_eq!(run_batches(&delegate, &ran), [[0, 1]]);
    assert!(forward.is_woken() && forward.poll().is_pending());
    assert_eq!(run_batches(&delegate, &ran), [[2, 3]]);
    assert_eq!(forward.resume(), Ok(()));
    assert_eq!(run_batches(&delegate, &ran), [[4]]);
    assert_eq!((executor.is_closed(), executor.queued_weight()), (false, 0));
}

#[test]
fn forwarding_a_ready_stream_yields() {
    let (executor, _, _) = bounded(|builder| builder);
    let mut forward = Polled::new(stream::iter(0..).map(Ok).forward(executor.sender().into_sink()));
    assert!(forward.poll().is_pending() && forward.is_woken());
    assert_eq!(executor.queued(), BUDGET);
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
fn send_completes_once_its_task_is_queued() {
    let (sender, mut receiver) = channel().open().unwrap();
    let mut sink = sender.into_sink();
    assert_eq!((now(sink.send(1)), now(sink.send(2))), (Ok(()), Ok(())));
    assert_eq!(*receiver.try_recv().unwrap(), [1, 2]);
}

/// `forward` flushes its sink whenever the stream is pending.
#[test]
fn forwarding_a_slow_stream_makes_full_batches() {
    let timers = ManualTimers::new(&ManualClock::new());
    let (sender, mut receiver) =
        channel().max_items(100).max_delay(Duration::MAX).timers(timers).open().unwrap();
    let (rows, mut source) = channel::<u64>().open().unwrap();
    let stream = stream::poll_fn(|context| source.poll_recv(context)).flat_map(stream::iter);
    let mut forward = Polled::waiting(stream.map(Ok).forward(sender.into_sink()));

    let mut sizes = Vec::new();
    for row in 0..300 {
        rows.submit(row).unwrap();
        assert!(forward.poll().is_pending());
        if let Ok(batch) = receiver.try_recv() {
            sizes.push(batch.len());
        }
    }

    drop(rows);
    assert_eq!((forward.resume(), sizes), (Ok(()), vec![100; 3]));
}

#[test]
fn closing_the_last_sink_ends_the_receiver() {
    let (sender, mut receiver) = channel::<u64>().open().unwrap();
    let mut sink = sender.into_sink();
    let mut clone = sink.clone();
    let recv = Polled::waiting(receiver.recv());

    now(clone.close()).unwrap();
    assert!(!recv.is_woken());
    now(sink.close()).unwrap();
    assert!(recv.resume().is_none());
}

#[test]
fn sent_tasks_wait_for_the_delay_until_the_executor_is_flushed() {
    let timers = ManualTimers::new(&ManualClock::new());
    let (executor, delegate, ran) = bounded(|builder| builder.max_delay(Duration::MAX).timers(timers));
    let mut sink = executor.sender().into_sink();
    for task in [1, 2] {
        now(sink.send(task)).unwrap();
        delegate.run_all();
    }

    let flush = Polled::waiting(executor.flush());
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
fn flush_of_sent_tasks_succeeds_across_a_finish_but_not_a_shutdown() {
    for is_shut_down in [false, true] {
        let (executor, delegate, _) = bounded(|builder| builder);
        let mut sink = executor.sender().into_sink();
        now(sink.send(1)).unwrap();
        let flush = Polled::waiting(executor.flush());

        drop(executor.finish());
        if is_shut_down {
            executor.shutdown_now();
        }
        delegate.run_all();
        assert_eq!(
            flush.resume(),
            if is_shut_down { Err(FinishError::Rejected(RejectReason::Closed)) } else { Ok(()) }
        );
    }
}

#[test]
fn send_fails_once_the_handler_has_failed() {
    let delegate = ManualExecutor::new();
    let builder = BatchingExecutor::try_builder(|_: u64| Err("the disk is full"));
    let executor = builder.build(delegate.clone()).unwrap();
    let mut sink = executor.sender().into_sink();
    now(sink.send(1)).unwrap();

    delegate.run_all();
    assert_eq!(now(sink.send(2)), closed(None));
    assert!(matches!(now(executor.finish()), Err(FinishError::Failed(_))));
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
        assert_eq!(now(sink.send(task)), Ok(()));
        delegate.run_all();
    }

    assert_eq!(ran.len(), 20);
    assert_eq!((0..100).take_while(|&task| executor.submit(task).is_ok()).count(), 8);
}

#[test]
fn start_send_succeeds_after_a_flush_although_the_queue_has_filled() {
    for bound in [1, 8_191] {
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
        executor.shutdown_now();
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
