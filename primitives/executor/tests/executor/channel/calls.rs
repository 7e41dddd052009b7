//! Calls, whose callers wait for a reply.

use folio_executor::{
    Batch, BatchingExecutor, Call, CallError, Receiver, RejectReason, Rejected, ReplyError, Sender, channel,
};
use folio_sync::{Arc, OnceLock, unwind};

use crate::support::BUDGET;
use crate::support::polled::{Polled, now};

type Square = Call<u32, u32>;
type Outcome = Result<u32, CallError<u32>>;

fn open() -> (Sender<Square>, Receiver<Square>) {
    channel().max_queued(3).open().unwrap()
}

/// Makes the calls 1, 2 and 3, passes their batch to `consume`, and returns what each caller gets.
fn outcomes(consume: impl FnOnce(Batch<Square>)) -> [Outcome; 3] {
    let (sender, mut receiver) = open();
    let callers = [1, 2, 3].map(|request| Polled::waiting(sender.call(request)));
    consume(receiver.try_recv().unwrap());
    callers.map(Polled::resume)
}

#[test]
fn batch_is_answered_in_one_call_or_task_by_task() {
    let consumers: [fn(Batch<Square>); 4] = [
        |batch| batch.reply([1, 4, 9]).unwrap(),
        |batch| {
            let (requests, replies) = batch.split_calls();
            replies.send(requests.iter().map(|request| request.pow(2))).unwrap();
        },
        |mut batch| {
            batch.reverse();
            for call in batch {
                let square = call.pow(2);
                call.reply(square);
            }
        },
        |batch| {
            let parts: Vec<_> = batch.into_iter().map(Call::into_parts).collect();
            for (request, reply) in parts {
                reply.send(request.pow(2));
            }
        },
    ];
    for consume in consumers {
        assert_eq!(outcomes(consume), [Ok(1), Ok(4), Ok(9)]);
    }
}

#[test]
fn missing_replies_are_an_error_for_both_sides() {
    let outcomes = outcomes(|batch| {
        let error = batch.reply([1]).unwrap_err();
        assert!(matches!(error, ReplyError::TooFew { calls: 3, replies: 1, .. }));
        assert_eq!(error.to_string(), "a batch of 3 calls got only 1 replies");
    });
    assert_eq!(outcomes, [Err(CallError::Unanswered); 3], "the only reply may have been the last call's");
}

#[test]
fn surplus_replies_are_an_error_even_if_they_are_endless() {
    let outcomes =
        outcomes(|batch| assert!(matches!(batch.reply(7..), Err(ReplyError::TooMany { calls: 3, .. }))));
    assert_eq!(outcomes, [Err(CallError::Unanswered); 3]);
}

#[test]
fn dropped_batch_fails_its_callers() {
    assert_eq!(outcomes(drop), [Err(CallError::Unanswered); 3]);
}

/// The rows may belong to other callers, as in a list that is too short.
#[test]
fn panic_of_the_reply_iterator_fails_every_caller() {
    let rows = [1, 9].to_vec();
    let replies = || (0..3).map(|index| rows[index]);
    let whole = outcomes(|batch| assert!(unwind::catch(|| batch.reply(replies())).is_err()));
    let split = outcomes(|batch| assert!(unwind::catch(|| batch.split_calls().1.send(replies())).is_err()));
    assert_eq!([whole, split], [[Err(CallError::Unanswered); 3]; 2]);
}

#[test]
fn dropped_receiver_fails_queued_calls_and_returns_the_other_requests() {
    let (sender, receiver) = open();
    let callers = [1, 2, 3, 4].map(|request| Polled::waiting(sender.call(request)));
    drop(receiver);

    let returned = |request| Err(CallError::Rejected(Rejected::new(request, RejectReason::Closed)));
    let unanswered = Err(CallError::Unanswered);
    assert_eq!(callers.map(Polled::resume), [unanswered, unanswered, unanswered, returned(4)]);
    assert_eq!((now(sender.call(5)), sender.call_blocking(6)), (returned(5), returned(6)));
}

#[test]
fn accepted_call_runs_after_its_caller_has_left_and_its_reply_is_dropped() {
    let (sender, mut receiver) = channel::<Call<u32, Arc<()>>>().max_queued(1).open().unwrap();
    drop([1, 2].map(|request| Polled::waiting(sender.call(request))));

    let reply = Arc::new(());
    let batch = receiver.try_recv().unwrap();
    assert_eq!(batch.iter().map(|call| **call).collect::<Vec<_>>(), [1], "the second call was never queued");
    batch.reply([Arc::clone(&reply)]).unwrap();
    assert_eq!(Arc::strong_count(&reply), 1);
}

/// Like a `select!`, this polls a waiting future between its submissions.
#[test]
fn pending_wait_does_not_stop_other_submissions_from_yielding() {
    let (calls, _requests) = open();
    let mut waiting = [1, 2, 3, 4].map(|request| Polled::waiting(calls.call(request)));

    // The first call waits for its reply, and the last for capacity.
    for index in [0, 3] {
        let (lines, _batches) = channel().open().unwrap();
        let submit = |line: &u32| {
            assert!(waiting[index].poll().is_pending());
            Polled::new(lines.submit_async(*line)).poll().is_ready()
        };
        assert!((0..60_000).take_while(submit).count() <= BUDGET);
    }
}

#[test]
fn flush_waits_for_the_replies_of_a_split_batch() {
    let (sender, mut receiver) = open();
    let _caller = Polled::waiting(sender.call(1));
    let flush = sender.flush();

    let (requests, replies) = receiver.try_recv().unwrap().split_calls();
    assert!(!flush.is_done());
    replies.send(requests).unwrap();
    assert!(flush.is_done());
}

#[test]
fn handler_answers_calls_and_survives_a_panic() {
    let executor = BatchingExecutor::builder(|call: Square| {
        let quotient = 12 / *call;
        call.reply(quotient);
    });
    let executor = executor.spawn().unwrap();

    let outcomes = [3, 0, 4].map(|request| executor.sender().call_blocking(request));
    assert_eq!(outcomes, [Ok(4), Err(CallError::Unanswered), Ok(3)]);
}

#[test]
fn blocking_call_from_its_own_handler_is_refused() {
    type Nested = Call<bool, Option<CallError<bool>>>;

    let own = Arc::new(OnceLock::<Sender<Nested>>::new());
    let inner = Arc::clone(&own);
    let handler = move |call: Nested| call.reply(inner.get().unwrap().call_blocking(true).err());
    let executor = BatchingExecutor::builder(handler).spawn().unwrap();

    let refused = CallError::Rejected(Rejected::new(true, RejectReason::WouldDeadlock));
    assert_eq!(own.get_or_init(|| executor.sender()).call_blocking(false), Ok(Some(refused)));
}
