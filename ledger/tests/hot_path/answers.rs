//! What storage answers to appends: late, out of order, without room, badly; and where they go then.

use bytes::Bytes;
use folio_ledger::storage::{
    Append, Appended, Capabilities, Done, Durability, FenceScope, LedgerInfo, LogStorage, MemoryStorage,
    ReadLimits, StoreError,
};
use folio_ledger::{AppendError, LedgerOptions, LedgerState, ManagedLedger, Position, Wait};
use folio_sync::test_util::{ManualClock, ManualExecutor};
use folio_sync::{Arc, Mutex, RejectReason};

use crate::scene::{
    Answer, Asked, Calls, Ends, Heard, ID, Mood, Scene, appended, at, batched, broken, confirmed, entries,
    failed, inline, manager, open, payload, read, read_all,
};

/// Where an entry of the ledger after the first one is.
fn next(entry: i64) -> Position {
    Position { ledger: ID + 1, entry }
}

/// 1.12, I42: what storage fails is sent again to the next ledger, and what comes after it follows; each append is told once, in order.
#[test]
fn a_batch_that_storage_fails_goes_to_the_next_ledger() {
    let scene = Scene::with(|options| options.handover = batched(3));
    let keeps = scene.cursor(0).0;
    scene.fill(0..2);
    let (cursor, calls) = scene.cursor(2);
    assert_eq!(cursor.wait(), Wait::Waiting);
    scene.storage.fail_next(1);
    scene.give(2..6);
    scene.worker.run_all();
    scene.give(6..8);
    scene.worker.run_all();
    assert_eq!(scene.heard.take(), (2..8).map(|n| (n, Ok(next(n - 2)))).collect::<Vec<_>>());
    assert_eq!(
        scene.storage.asked(),
        [
            Asked::Append(at(2), 3),
            Asked::Close(ID),
            Asked::Create(ID + 1),
            Asked::Append(next(0), 3),
            Asked::Append(next(3), 1),
            Asked::Append(next(4), 2),
        ]
    );
    assert_eq!((scene.confirmed(), calls.count(), scene.ledger.state()), (8, 1, LedgerState::Opened));
    assert!(!scene.ledger.cache().range_cache().contains((ID, 2)), "what failed is not cached there");
    let answer = Answer::of(&keeps, 10);
    scene.worker.run_all();
    let read: Vec<_> = answer.once().unwrap().into_iter().map(|entry| entry.payload).collect();
    assert_eq!(read, (0..8).map(payload).collect::<Vec<_>>(), "each once, in order");
}

/// 1.12, I42: after failures in one ledger after another nothing is appended, so that no entry overtakes one that failed, until the owner is ready.
#[test]
fn failures_of_storage_in_ledger_after_ledger_fail_appends_until_the_owner_is_ready() {
    let scene = Scene::with(|options| options.handover = batched(3));
    let keeps = scene.cursor(0).0;
    scene.fill(0..2);
    let (cursor, calls) = scene.cursor(2);
    assert_eq!(cursor.wait(), Wait::Waiting);
    scene.storage.set(Mood::Fails);
    scene.give(2..6);
    scene.worker.run_all();
    scene.storage.set(Mood::Good);
    scene.give(6..8);
    scene.worker.run_all();
    assert_eq!(scene.heard.take(), failed(2..8, &AppendError::Storage(broken())));
    let appends: Vec<_> =
        scene.storage.asked().into_iter().filter(|asked| matches!(asked, Asked::Append(..))).collect();
    let in_ledger = |ledger, entry| Asked::Append(Position { ledger, entry }, 3);
    assert_eq!(
        appends,
        [in_ledger(ID, 2), in_ledger(ID + 1, 0), in_ledger(ID + 2, 0)],
        "storage is asked no more"
    );
    assert_eq!((scene.confirmed(), calls.count()), (2, 0));
    assert_eq!(scene.ledger.state(), LedgerState::WriteFailed);
    assert_eq!(read_all(&keeps), entries(0..2), "what was appended can be read");
    let (tell, told) = std::sync::mpsc::channel();
    scene.ledger.resume_appends(folio_ledger::Done::new(move |state| tell.send(state).unwrap()));
    scene.worker.run_all();
    assert_eq!(told.try_recv(), Ok(Ok(LedgerState::ClosedLedger)));
    scene.give(8..9);
    scene.worker.run_all();
    let told = scene.heard.take();
    assert!(matches!(told[..], [(8, Ok(Position { ledger: 1.., entry: 0 }))]), "{told:?}");
    assert_eq!((scene.confirmed(), calls.count()), (3, 1));
}

/// 1.12, I42: without a ledger to go on in the appends fail, with the reason; after the owner is ready those that come are appended.
#[test]
fn appends_fail_when_no_other_ledger_can_be_made() {
    let scene = Scene::new();
    let _keeps = scene.cursor(0);
    scene.fill(0..2);
    scene.storage.fail_next(1);
    for mood in [Mood::Fails, Mood::Panics] {
        scene.storage.set_creates(mood);
        scene.give(2..4);
        scene.worker.run_all();
        let why = if mood == Mood::Fails { broken() } else { StoreError::Dropped };
        assert_eq!(scene.heard.take(), failed(2..4, &AppendError::Storage(why)), "{mood:?}");
        assert_eq!((scene.ledger.state(), scene.confirmed()), (LedgerState::WriteFailed, 2));
        scene.ledger.resume_appends(folio_ledger::Done::new(|_| ()));
        scene.worker.run_all();
    }
    scene.storage.set_creates(Mood::Good);
    scene.give(2..4);
    scene.worker.run_all();
    let told = scene.heard.take();
    assert!(matches!(told[..], [(2, Ok(Position { ledger: 1.., entry: 0 })), (3, Ok(_))]), "{told:?}");
    assert_eq!(scene.confirmed(), 4);
}

/// 1.12, I40: what storage answers late, and out of order, is confirmed and told in order, on the worker.
#[test]
fn answers_of_storage_that_come_late_and_out_of_order_are_told_in_order() {
    let scene = Scene::new();
    let (cursor, calls) = scene.cursor(0);
    assert_eq!(cursor.wait(), Wait::Waiting);
    scene.storage.hold();
    for range in [0..2, 2..3, 3..6] {
        scene.give(range);
        scene.worker.run_all();
    }
    let asked = [Asked::Append(at(0), 2), Asked::Append(at(2), 1), Asked::Append(at(3), 3)];
    assert_eq!(
        scene.storage.asked(),
        asked,
        "storage has the next batch before it has answered for the last"
    );
    let mut answers = scene.storage.held();
    answers.pop().unwrap().tell(Ok(()));
    scene.worker.run_all();
    assert_eq!((scene.heard.len(), scene.confirmed(), calls.count()), (0, 0, 0));
    assert_eq!(scene.ledger.queued(), 6, "all are on their way");
    assert_eq!(read(&cursor, 10), Ok(Vec::new()), "nothing is read before it is confirmed");
    answers.remove(0).tell(Ok(()));
    assert_eq!((scene.heard.len(), scene.worker.queued()), (0, 1), "the worker tells, not storage");
    scene.worker.run_all();
    assert_eq!((scene.heard.take(), scene.confirmed(), calls.count()), (appended(0..2), 2, 1));
    answers.remove(0).tell(Ok(()));
    scene.worker.run_all();
    assert_eq!((scene.heard.take(), scene.confirmed()), (appended(2..6), 6));
    assert_eq!(scene.ledger.queued(), 0);
    assert_eq!(read_all(&cursor), entries(0..6));
    assert_eq!(scene.storage.reads(), [], "all of it is cached");
}

/// What comes while storage is at work goes with the batches after it, few and large; a flush and the close come after all of it.
#[test]
fn what_comes_while_storage_is_at_work_gathers() {
    let scene = Scene::with(|options| options.handover = batched(2));
    let cursor = scene.cursor(0).0;
    scene.storage.hold();
    scene.give(0..20);
    let flushed = Calls::default();
    let told = flushed.clone();
    scene.ledger.flush(move || told.note());
    scene.ledger.finish();
    scene.worker.run_all();
    let four = [0, 2, 4, 6].map(|first| Asked::Append(at(first), 2));
    assert_eq!(scene.storage.asked(), four, "four batches are on their way at most");
    let tell_all = || scene.storage.held().into_iter().for_each(|done| done.tell(Ok(())));
    tell_all();
    scene.worker.run_all();
    assert_eq!((scene.heard.take(), flushed.count()), (appended(0..8), 0));
    assert_eq!((read_all(&cursor), cursor.wait()), (entries(0..8), Wait::Waiting), "the end is not told yet");
    assert_eq!(scene.storage.asked(), [Asked::Append(at(8), 12)], "the rest goes with one");
    tell_all();
    scene.worker.run_all();
    assert_eq!((scene.heard.take(), flushed.count()), (appended(8..20), 1));
    assert_eq!((read_all(&cursor), cursor.wait()), (entries(8..20), Wait::Closed));
}

/// 1.12, I42: what is behind a batch that fails goes with it to the next ledger, whatever storage says of it, and is told in order.
#[test]
fn what_is_behind_a_batch_that_fails_is_sent_again_behind_it() {
    let scene = Scene::with(|options| options.handover = batched(2));
    let _keeps = scene.cursor(0);
    scene.storage.hold();
    scene.give(0..12);
    scene.worker.run_all();
    let mut answers = scene.storage.held().into_iter();
    answers.next().unwrap().tell(Ok(()));
    answers.next().unwrap().tell(Err(broken()));
    answers.next().unwrap().tell(Ok(()));
    // The fourth is dropped unanswered.
    drop((answers, scene.storage.asked()));
    scene.worker.run_all();
    assert_eq!((scene.heard.take(), scene.confirmed()), (appended(0..2), 2));
    let again = [(0, 2), (2, 2), (4, 2), (6, 4)].map(|(first, count)| Asked::Append(next(first), count));
    let asked = scene.storage.asked();
    assert_eq!(asked, [vec![Asked::Close(ID), Asked::Create(ID + 1)], again.to_vec()].concat());
    scene.storage.held().into_iter().for_each(|done| done.tell(Ok(())));
    scene.worker.run_all();
    assert_eq!(scene.heard.take(), (2..12).map(|n| (n, Ok(next(n - 2)))).collect::<Vec<_>>());
    assert_eq!(scene.confirmed(), 12);
}

/// I42: what storage answers late, to a batch that was sent again since, is nobody's.
#[test]
fn an_answer_from_before_the_roll_is_nobodys() {
    let scene = Scene::with(|options| options.handover = batched(2));
    scene.storage.hold();
    scene.give(0..6);
    scene.worker.run_all();
    let mut late = scene.storage.held();
    late.remove(0).tell(Err(broken()));
    scene.worker.run_all();
    let again = scene.storage.held();
    assert_eq!((again.len(), scene.ledger.queued()), (3, 6));
    late.remove(0).tell(Ok(()));
    late.remove(0).tell(Err(broken()));
    scene.worker.run_all();
    assert_eq!((scene.heard.len(), scene.confirmed(), scene.ledger.queued()), (0, 0, 6));
    for done in again {
        done.tell(Ok(()));
    }
    scene.worker.run_all();
    assert_eq!(scene.heard.take(), (0..6).map(|n| (n, Ok(next(n)))).collect::<Vec<_>>());
    assert_eq!(scene.storage.held().len(), 0, "once");
}

/// Storage that keeps nothing, and answers when it is told to.
#[derive(Clone, Default)]
struct Late {
    ledgers: Arc<MemoryStorage>,
    held: Arc<Mutex<Vec<Waits>>>,
}

/// What was asked, and whom to answer.
type Waits = (Asked, Done<Appended>);

impl LogStorage for Late {
    fn capabilities(&self) -> Capabilities {
        Capabilities::new(Durability::Memory, FenceScope::Group, 1_000, 1_000)
    }

    fn create(&self, group: &str, ledger: i64, epoch: u64, done: Done<()>) {
        self.ledgers.create(group, ledger, epoch, done);
    }

    fn append(&self, append: Append, done: Done<Appended>) {
        let first = Position { ledger: append.ledger, entry: append.first };
        self.held.lock().push((Asked::Append(first, append.entries.len()), done));
    }

    fn read(&self, ledger: i64, first: i64, limits: ReadLimits, done: Done<Vec<Bytes>>) {
        self.ledgers.read(ledger, first, limits, done);
    }

    fn last_confirmed(&self, ledger: i64, done: Done<i64>) {
        self.ledgers.last_confirmed(ledger, done);
    }

    fn close(&self, ledger: i64, epoch: u64, done: Done<i64>) {
        self.ledgers.close(ledger, epoch, done);
    }

    fn recover(&self, ledger: i64, epoch: u64, done: Done<i64>) {
        self.ledgers.recover(ledger, epoch, done);
    }

    fn delete(&self, ledger: i64, epoch: u64, done: Done<()>) {
        self.ledgers.delete(ledger, epoch, done);
    }

    fn list(&self, group: &str, done: Done<Vec<LedgerInfo>>) {
        self.ledgers.list(group, done);
    }
}

impl Late {
    /// Answers what was asked first; tells what that was.
    fn answer<const N: usize>(&self, answers: [Result<(), StoreError>; N]) -> Vec<Asked> {
        let asked: Vec<_> = self.held.lock().drain(..N).collect();
        let kept = Appended { last: 0, durability: Durability::Memory };
        let answered = asked.into_iter().zip(answers);
        answered.map(|((asked, done), answer)| (done.complete(answer.map(|()| kept)), asked).1).collect()
    }

    /// How much waits for its answer.
    fn waits(&self) -> usize {
        self.held.lock().len()
    }
}

/// A ledger over it.
fn late() -> (Ends, Late, ManualExecutor, Heard, ManagedLedger<i64>) {
    let (storage, worker, heard) = (Late::default(), ManualExecutor::new(), Heard::default());
    let options = LedgerOptions { handover: batched(2), ..inline(worker.clone()) };
    let cache = manager(&ManualClock::new(), 0);
    let ledger = open(options, storage.clone(), &cache, &worker, heard.clone());
    (Ends(worker.clone()), storage, worker, heard, ledger)
}

/// I42: storage without room refuses what was on its way, each told once; what comes later is appended in its places, without a gap.
#[test]
fn after_storage_was_full_the_ledger_goes_on() {
    let (_ends, storage, worker, heard, ledger) = late();
    (0..10).for_each(|n| ledger.append(payload(n), n));
    worker.run_all();
    let behind = || Err(StoreError::OutOfOrder { expected: 2 });
    assert_eq!(
        storage.answer([Ok(()), Err(StoreError::Full)]),
        [0, 2].map(|first| Asked::Append(at(first), 2))
    );
    worker.run_all();
    assert_eq!(storage.waits(), 2, "nothing is sent behind what was refused");
    assert_eq!(storage.answer([behind(), behind()]), [4, 6].map(|first| Asked::Append(at(first), 2)));
    worker.run_all();
    let full = AppendError::Storage(StoreError::Full);
    assert_eq!(heard.take(), [appended(0..2), failed(2..8, &full)].concat());
    assert_eq!(storage.answer([Ok(())]), [Asked::Append(at(2), 2)], "what had gathered is next");
    worker.run_all();
    assert_eq!(heard.take(), [(8, Ok(at(2))), (9, Ok(at(3)))]);
    ledger.append(payload(10), 10);
    worker.run_all();
    assert_eq!(storage.answer([Err(StoreError::Full)]), [Asked::Append(at(4), 1)]);
    worker.run_all();
    assert_eq!(heard.take(), failed(10..11, &full));
    ledger.append(payload(11), 11);
    worker.run_all();
    assert_eq!(storage.answer([Ok(())]), [Asked::Append(at(4), 1)], "as often as it takes");
    worker.run_all();
    assert_eq!((heard.take(), confirmed(&ledger)), (vec![(11, Ok(at(4)))], 5));
}

/// 1.12: storage that keeps what is behind an entry that it refused, or fails behind it, has failed: what is behind goes to the next ledger.
#[test]
fn what_is_behind_an_entry_that_was_refused_may_not_be_kept() {
    for answer in [Ok(()), Err(broken())] {
        let (_ends, storage, worker, heard, ledger) = late();
        (0..4).for_each(|n| ledger.append(payload(n), n));
        worker.run_all();
        storage.answer([Err(StoreError::Full), answer]);
        ledger.append(payload(4), 4);
        worker.run_all();
        assert_eq!(heard.take(), failed(0..2, &AppendError::Storage(StoreError::Full)));
        assert_eq!((confirmed(&ledger), ledger.statistics().failed_batches), (0, 1));
        assert_eq!(storage.answer([Ok(()), Ok(())]), [Asked::Append(next(0), 2), Asked::Append(next(2), 1)]);
        worker.run_all();
        assert_eq!(heard.take(), (2..5).map(|n| (n, Ok(next(n - 2)))).collect::<Vec<_>>());
        assert_eq!((confirmed(&ledger), storage.waits()), (3, 0));
    }
}

/// I42: an entry that is larger than storage takes is refused by itself; batches have what storage takes at once.
#[test]
fn storage_has_its_limits() {
    let (_ends, storage, worker, heard, ledger) = late();
    ledger.append(Bytes::from(vec![0; 937]), 0);
    assert_eq!(heard.take(), failed(0..1, &AppendError::TooLarge { bytes: 937, most: 936 }));
    ledger.append(Bytes::from(vec![0; 936]), 1);
    ledger.append(Bytes::from(vec![0; 436]), 2);
    ledger.append(Bytes::from(vec![0; 436]), 3);
    ledger.append(Bytes::new(), 4);
    worker.run_all();
    let asked = storage.answer([Ok(()), Ok(()), Ok(())]);
    assert_eq!(asked, [Asked::Append(at(0), 1), Asked::Append(at(1), 1), Asked::Append(at(2), 2)]);
    worker.run_all();
    assert_eq!(heard.take(), (1..5).map(|n| (n, Ok(at(n - 1)))).collect::<Vec<_>>());
    // What is gathered where those were is as small as it is.
    for first in (4..40).step_by(2) {
        (0..2).for_each(|n| ledger.append(Bytes::new(), n));
        worker.run_all();
        assert_eq!(storage.answer([Ok(())]), [Asked::Append(at(first), 2)]);
        worker.run_all();
    }
}

/// I42: what storage answers when the worker takes nothing any more is told once all the same, in order.
#[test]
fn answers_that_the_worker_does_not_take_are_told_where_they_come() {
    let scene = Scene::new();
    scene.storage.hold();
    scene.give(0..3);
    scene.worker.run_all();
    scene.give(3..5);
    scene.worker.run_all();
    let mut answers = scene.storage.held().into_iter();
    scene.worker.refuse_next(1);
    answers.next().unwrap().tell(Ok(()));
    assert_eq!(scene.heard.take(), appended(0..3));
    answers.next().unwrap().tell(Ok(()));
    drop(scene.worker.take_next().unwrap());
    assert_eq!(scene.heard.take(), appended(3..5), "and what it drops unrun");
}

/// I42: however storage answers what comes after, few batches are sent and not settled: what it does not answer holds up all, and is bounded.
#[test]
fn answers_out_of_order_let_no_more_be_sent() {
    let scene = Scene::with(|options| (options.handover, options.max_queued) = (batched(2), 10));
    scene.storage.hold();
    let mut first = Vec::new();
    for n in 0..50 {
        scene.give(n..n + 1);
        scene.worker.run_all();
        let mut answers = scene.storage.held().into_iter();
        if first.is_empty() {
            first.extend(answers.next());
        }
        answers.for_each(|done| done.tell(Ok(())));
        scene.worker.run_all();
    }
    let full = AppendError::Rejected(RejectReason::Full);
    assert_eq!((scene.heard.take(), scene.ledger.queued()), (failed(14..50, &full), 14));
    for done in first {
        done.tell(Ok(()));
    }
    scene.worker.run_all();
    scene.storage.held().into_iter().for_each(|done| done.tell(Ok(())));
    scene.worker.run_all();
    assert_eq!((scene.heard.take(), scene.confirmed()), (appended(0..14), 14));
}

/// I42: appends that find as much gathered as may be queued are told that it is full.
#[test]
fn as_much_gathers_as_may_be_queued() {
    let scene = Scene::with(|options| (options.handover, options.max_queued) = (batched(2), 2));
    scene.storage.hold();
    for n in 0..7 {
        scene.give(n..n + 1);
        scene.worker.run_all();
    }
    assert_eq!(scene.heard.take(), failed(6..7, &AppendError::Rejected(RejectReason::Full)));
    scene.storage.held().into_iter().for_each(|done| done.tell(Ok(())));
    scene.worker.run_all();
    scene.storage.held().into_iter().for_each(|done| done.tell(Ok(())));
    scene.worker.run_all();
    assert_eq!((scene.heard.take(), scene.confirmed()), (appended(0..6), 6));
}
