//! Models of a channel: waking its receiver, its end, its delay, its flushes and its calls.

use std::future::poll_fn;
use std::sync::{Arc as StdArc, Mutex as StdMutex};
use std::time::Duration;

use folio_executor::{Batch, Call, CallError, ChannelBuilder, Receiver, Sender, TryRecvError, channel};
use folio_sync::test_util::{Model, Tracked, model};
use folio_sync::{RejectReason, Rejected, thread, unwind};

use crate::delay::OneTimer;
use crate::{Polled, Task};

/// Loom alone would not run a producer's update between the receiver's load and its next step.
fn model_at_every_step(name: &'static str, body: fn()) {
    Model::new(name).at_every_step().check(body);
}

fn open(
    configure: impl FnOnce(ChannelBuilder<Task>) -> ChannelBuilder<Task>,
) -> (Sender<Task>, Receiver<Task>) {
    configure(channel()).open().unwrap()
}

fn values(batch: &Batch<Task>) -> Vec<u32> {
    batch.iter().map(|task| *task.get()).collect()
}

/// Submits `task` on a new thread, which returns its sender so that the channel stays open.
fn submit_in_thread(sender: &Sender<Task>, task: u32) -> thread::JoinHandle<Sender<Task>> {
    let sender = sender.clone();
    thread::spawn(move || {
        sender.submit(Tracked::new(task)).unwrap();
        sender
    })
}

/// Polls `recv` once beside `thread`, and returns its outcome once the thread has ended.
fn recv_beside<R>(receiver: &mut Receiver<Task>, thread: thread::JoinHandle<R>) -> Option<Vec<u32>> {
    let mut recv = Polled::new(receiver.recv());
    recv.poll();
    let _kept = thread.join().unwrap();
    recv.outcome().as_ref().map(values)
}

#[test]
fn submit_racing_a_second_poll() {
    model_at_every_step("submit racing a second poll", || {
        let (sender, mut receiver) = open(|builder| builder);
        assert!(!Polled::new(receiver.recv()).poll());
        assert_eq!(recv_beside(&mut receiver, submit_in_thread(&sender, 1)), Some(vec![1]));
    });
}

/// The second task joins the first batch, is left over by it, or starts the next one.
#[test]
fn submit_racing_the_end_of_a_received_batch() {
    model("submit racing the end of a received batch", || {
        let (sender, mut receiver) = open(|builder| builder.max_queued(2));
        sender.submit(Tracked::new(1)).unwrap();
        let producer = submit_in_thread(&sender, 2);

        let mut tasks = values(&receiver.try_recv().unwrap());
        if tasks == [1] {
            tasks.extend(recv_beside(&mut receiver, producer).unwrap());
        } else {
            producer.join().unwrap();
        }
        assert_eq!((tasks, receiver.queued()), (vec![1, 2], 0));
    });
}

#[test]
fn last_producer_racing_a_poll() {
    model_at_every_step("last producer racing a poll", || {
        let (sender, mut receiver) = open(|builder| builder);
        assert_eq!(recv_beside(&mut receiver, thread::spawn(move || drop(sender))), None);
    });
}

/// The receiver must not see the end before a sender's last task.
#[test]
fn blocking_receiver_racing_the_last_sender() {
    model("blocking receiver racing the last sender", || {
        let (sender, mut receiver) = open(|builder| builder);
        let producer = thread::spawn(move || sender.submit(Tracked::new(1)).unwrap());

        assert_eq!(receiver.recv_blocking().as_ref().map(values), Some(vec![1]));
        assert!(receiver.recv_blocking().is_none());
        producer.join().unwrap();
    });
}

#[test]
fn submit_racing_the_drop_of_the_receiver() {
    model("submit racing the drop of the receiver", || {
        let rejected = StdArc::new(StdMutex::new(Vec::new()));
        let recorded = StdArc::clone(&rejected);
        let record = move |task: Rejected<Task>| recorded.lock().unwrap().push(*task.value.get());
        let (sender, receiver) = open(|builder| builder.on_rejected(record));

        let producer = thread::spawn(move || sender.submit(Tracked::new(1)).is_ok());
        drop(receiver);
        let is_accepted = producer.join().unwrap();
        assert_eq!(*rejected.lock().unwrap(), if is_accepted { vec![1] } else { Vec::new() });
    });
}

/// A task that a closing receiver has accepted comes before the end.
#[test]
fn submit_racing_the_close_of_the_receiver() {
    model_at_every_step("submit racing the close of the receiver", || {
        let (sender, mut receiver) = open(|builder| builder);
        let other = sender.clone();
        let producer = thread::spawn(move || other.submit(Tracked::new(1)).is_ok());
        receiver.close();

        let mut recv = Polled::new(receiver.recv());
        recv.poll();
        assert_eq!(producer.join().unwrap(), recv.outcome().is_some());
    });
}

fn delayed(max_items: usize) -> (Sender<Task>, Receiver<Task>, OneTimer) {
    let timer = OneTimer::default();
    let (sender, receiver) =
        open(|builder| builder.max_items(max_items).max_delay(Duration::MAX).timers(timer.clone()));
    (sender, receiver, timer)
}

#[test]
fn timer_racing_a_poll() {
    model_at_every_step("timer racing a poll", || {
        let (sender, mut receiver, timer) = delayed(8);
        sender.submit(Tracked::new(1)).unwrap();
        assert_eq!(receiver.try_recv().err(), Some(TryRecvError::Empty));

        let expiry = timer.take().unwrap();
        assert_eq!(recv_beside(&mut receiver, thread::spawn(|| expiry.run())), Some(vec![1]));
    });
}

/// The receiver holds back the leftover task, while a producer fills its batch.
#[test]
fn leftover_task_racing_the_task_that_fills_its_batch() {
    model("leftover task racing the task that fills its batch", || {
        let (sender, mut receiver, timer) = delayed(2);
        (1..=3).for_each(|task| sender.submit(Tracked::new(task)).unwrap());
        let producer = submit_in_thread(&sender, 4);
        assert_eq!(values(&receiver.try_recv().unwrap()), [1, 2]);

        producer.join().unwrap();
        assert_eq!(values(&receiver.try_recv().unwrap()), [3, 4]);
        assert!(timer.take().is_none(), "a timer outlived its batch");
    });
}

/// The flush finds the task in the queue, in a turn, in a batch or nowhere.
#[test]
fn flush_racing_a_batch() {
    let model = Model::new("flush racing a batch").at_every_step();
    model.few_executions("a flush accesses the queue's word once, under a lock").check(|| {
        let (sender, mut receiver) = open(|builder| builder);
        sender.submit(Tracked::new(1)).unwrap();
        let other = sender.clone();
        let flusher = thread::spawn(move || other.flush());

        let batch = receiver.try_recv().unwrap();
        let flush = flusher.join().unwrap();
        assert!(!flush.is_done(), "the flush missed a batch that is in flight");
        drop(batch);
        assert!(flush.is_done());
    });
}

#[test]
fn flush_racing_the_drops_of_two_batches() {
    model("flush racing the drops of two batches", || {
        let (sender, mut receiver) = open(|builder| builder);
        let batches = [1, 2].map(|task| {
            sender.submit(Tracked::new(task)).unwrap();
            receiver.try_recv().unwrap()
        });
        let threads = batches.map(|batch| thread::spawn(|| drop(batch)));
        let flush = sender.flush();

        for thread in threads {
            thread.join().unwrap();
        }
        assert!(flush.is_done());
    });
}

type Echo = Call<u32, Task>;

/// Polls a call again while another thread passes its batch to `consume`. Returns the caller's result.
fn call_racing(consume: fn(Batch<Echo>)) -> Result<u32, CallError<u32>> {
    let (sender, mut receiver) = channel::<Echo>().open().unwrap();
    let mut call = Polled::new(async { sender.call(1).await.map(|reply| *reply.get()) });
    assert!(!call.poll());

    let batch = receiver.try_recv().unwrap();
    let consumer = thread::spawn(move || consume(batch));
    call.poll();
    consumer.join().unwrap();
    call.outcome()
}

#[test]
fn reply_racing_a_poll() {
    model_at_every_step("reply racing a poll", || {
        assert_eq!(call_racing(|batch| batch.reply([Tracked::new(7)]).unwrap()), Ok(7));
    });
}

#[test]
fn dropped_batch_racing_a_poll() {
    model_at_every_step("dropped batch racing a poll", || {
        assert_eq!(call_racing(drop), Err(CallError::Unanswered));
    });
}

/// Loom fails the model unless the reply is dropped exactly once.
#[test]
fn reply_racing_a_caller_that_leaves() {
    Model::new("reply racing a caller that leaves")
        .few_executions("one count decides who drops the reply")
        .check(|| {
            let (sender, mut receiver) = channel::<Echo>().open().unwrap();
            let mut call = Polled::new(sender.call(1));
            assert!(!call.poll());

            let batch = receiver.try_recv().unwrap();
            let consumer = thread::spawn(|| batch.reply([Tracked::new(7)]));
            drop(call);
            assert_eq!(consumer.join().unwrap(), Ok(()));
        });
}

#[test]
fn blocking_call_racing_the_drop_of_the_receiver() {
    model("blocking call racing the drop of the receiver", || {
        let (sender, receiver) = channel::<Echo>().open().unwrap();
        let consumer = thread::spawn(|| drop(receiver));

        let error = sender.call_blocking(1).unwrap_err();
        assert!(
            [CallError::Unanswered, CallError::Rejected(Rejected::new(1, RejectReason::Closed))]
                .contains(&error)
        );
        consumer.join().unwrap();
    });
}

/// The next batch gets the same buffer, or one of its own.
#[test]
fn drop_of_a_batch_racing_the_next_receive() {
    model_at_every_step("drop of a batch racing the next receive", || {
        let (sender, mut receiver) = open(|builder| builder.max_items(1));
        sender.submit_all(&mut vec![Tracked::new(1), Tracked::new(2)]).unwrap();
        let first = receiver.try_recv().unwrap();

        let other = thread::spawn(move || (values(&receiver.try_recv().unwrap()), receiver));
        drop(first);

        assert_eq!(other.join().unwrap().0, [2]);
        assert!(sender.flush().is_done());
    });
}

#[test]
fn closed_racing_the_drop_of_the_receiver() {
    model_at_every_step("closed racing the drop of the receiver", || {
        let (sender, receiver) = open(|builder| builder);
        let consumer = thread::spawn(|| drop(receiver));
        let mut closed = Polled::new(sender.closed());
        closed.poll();

        consumer.join().unwrap();
        closed.outcome();
    });
}

#[test]
fn last_sender_racing_a_delayed_receiver() {
    model_at_every_step("last sender racing a delayed receiver", || {
        let (sender, mut receiver, _timer) = delayed(8);
        assert_eq!(recv_beside(&mut receiver, thread::spawn(move || drop(sender))), None);
    });
}

/// The new task joins the batch that is due, or gets a timer of its own.
#[test]
fn submit_racing_the_end_of_a_delayed_batch() {
    model("submit racing the end of a delayed batch", || {
        let (sender, mut receiver, timer) = delayed(8);
        sender.submit(Tracked::new(1)).unwrap();
        timer.take().unwrap().run();

        let producer = submit_in_thread(&sender, 2);
        let mut tasks = values(&receiver.try_recv().unwrap());
        producer.join().unwrap();

        timer.take().into_iter().for_each(folio_sync::Job::run);
        tasks.extend(receiver.try_recv().iter().flat_map(values));
        assert_eq!(tasks, [1, 2]);
    });
}

/// Either thread may free the buffer, and with it the count that the batch updates.
#[test]
fn drop_of_a_batch_racing_the_drop_of_the_receiver() {
    model_at_every_step("drop of a batch racing the drop of the receiver", || {
        let (sender, mut receiver) = open(|builder| builder);
        sender.submit(Tracked::new(1)).unwrap();
        let batch = receiver.try_recv().unwrap();
        drop(sender);

        let other = thread::spawn(|| drop(batch));
        drop(receiver);
        other.join().unwrap();
    });
}

/// The replies finish the batch, so the buffer of its calls returns only after them.
#[test]
fn replies_of_a_split_batch_racing_the_next_receive() {
    model_at_every_step("replies of a split batch racing the next receive", || {
        let (sender, mut receiver) = channel::<Echo>().max_items(1).open().unwrap();
        let mut calls = [1, 2].map(|request| Polled::new(sender.call(request)));
        assert!(!calls.iter_mut().any(Polled::poll));
        let first = receiver.try_recv().unwrap();

        let other = thread::spawn(move || receiver.try_recv().map(drop).map(|()| receiver));
        first.split_calls().1.send([Tracked::new(7)]).unwrap();

        let _receiver = other.join().unwrap().unwrap();
        assert!(sender.flush().is_done());
        assert_eq!(calls.map(|call| call.outcome().is_ok()), [true, false]);
    });
}

/// The receiver is polled without a wake-up, and stores its next waker as soon as it has the task.
#[test]
fn submit_all_racing_a_sleeping_receiver() {
    model_at_every_step("submit_all racing a sleeping receiver", || {
        let (sender, mut receiver) = open(|builder| builder);
        assert!(!Polled::new(poll_fn(|context| receiver.poll_recv_one(context))).poll());
        let consumer = thread::spawn(move || {
            let has_task = receiver.try_recv_one().is_ok();
            let has_next = Polled::new(poll_fn(|context| receiver.poll_recv_one(context))).poll();
            (usize::from(has_task) + usize::from(has_next), receiver)
        });
        sender.submit_all(&mut vec![Tracked::new(1)]).unwrap();

        let (count, receiver) = consumer.join().unwrap();
        assert_eq!(count + receiver.queued(), 1);
    });
}

/// Single tasks are taken without a look at the queue's word, which must still count them for a flush.
#[test]
fn flush_racing_a_single_task() {
    model_at_every_step("flush racing a single task", || {
        let (sender, mut receiver) = open(|builder| builder);
        let consumer = thread::spawn(move || (receiver.try_recv_one().is_ok(), receiver));
        sender.submit(Tracked::new(1)).unwrap();
        let flush = sender.flush();

        let (is_received, _receiver) = consumer.join().unwrap();
        assert_eq!((flush.is_done(), sender.queued()), (is_received, usize::from(!is_received)));
    });
}

#[test]
fn close_of_a_sender_racing_a_submit_and_a_poll() {
    model("close of a sender racing a submit and a poll", || {
        let (sender, mut receiver) = open(|builder| builder);
        let other = sender.clone();
        let closer = thread::spawn(move || other.close());
        let other = sender.clone();
        let producer = thread::spawn(move || other.submit(Tracked::new(1)).is_ok());

        let mut recv = Polled::new(receiver.recv_one());
        recv.poll();
        closer.join().unwrap();
        assert_eq!(producer.join().unwrap(), recv.outcome().is_some());
    });
}

#[test]
fn flush_racing_a_batch_that_a_panic_drops() {
    let model = Model::new("flush racing a batch that a panic drops").at_every_step();
    model.few_executions("the flush only reads the count, and then the failure").check(|| {
        let (sender, mut receiver) = open(|builder| builder);
        sender.submit(Tracked::new(1)).unwrap();
        let batch = receiver.try_recv().unwrap();
        let flush = sender.flush();
        let flusher = thread::spawn(move || flush.is_done().then(|| flush.wait()));

        unwind::contained(move || {
            let _batch = batch;
            unwind::expected_panic("in the batch's work");
        });
        assert_ne!(flusher.join().unwrap(), Some(Ok(())), "the flush missed the panic");
    });
}
