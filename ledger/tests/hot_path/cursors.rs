//! Cursors: where they begin, how they wait, what they delete, and what is trimmed behind them.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use folio_ledger::storage::MemoryStorage;
use folio_ledger::{
    CacheManager, CacheOptions, CursorError, Handover, ManagedCursor, Position, ReadError, Wait,
};
use folio_sync::test_util::{ManualClock, ManualExecutor, ManualTimers};
use folio_sync::{Arc, Mutex};

use crate::scene::{
    Answer, Asked, Calls, Ends, Heard, ID, Mood, Scene, at, confirmed, entries, inline, open, payload, read,
    read_all,
};

fn positions(range: Range<i64>) -> Vec<Position> {
    range.map(at).collect()
}

#[test]
fn a_cursor_begins_where_it_is_told() {
    let scene = Scene::new();
    scene.fill(0..10);
    assert_eq!(read_all(&scene.cursor(0).0), entries(0..10));
    assert_eq!(read_all(&scene.cursor(7).0), entries(7..10));
    assert_eq!(read_all(&scene.cursor(-3).0), entries(0..10), "nothing comes before the first entry");
    let earliest = scene.ledger.cursor(Position::EARLIEST, || ());
    assert_eq!(read_all(&earliest), entries(0..10));
    let ahead = scene.cursor(12).0;
    let tail = scene.ledger.cursor(Position::LATEST, || ());
    assert_eq!((ahead.unread(), tail.unread()), (0, 0));
    assert_eq!((ahead.position(), tail.position()), (at(10), at(10)));
    assert_eq!((read_all(&ahead), read_all(&tail)), (Vec::new(), Vec::new()));
    scene.fill(10..15);
    assert_eq!(read_all(&tail), entries(10..15));
    assert_eq!(read_all(&ahead), entries(10..15), "what is beyond the tail is at the tail");
    assert_eq!(ahead.first_unacked(), at(10));
}

#[test]
fn what_the_slowest_cursor_has_not_read_is_unread() {
    let scene = Scene::new();
    scene.fill(0..10);
    assert_eq!(scene.ledger.unread(), 0, "nobody reads");
    let (slow, fast) = (scene.cursor(2).0, scene.cursor(0).0);
    assert_eq!(scene.ledger.unread(), 10);
    read_all(&fast);
    assert_eq!(scene.ledger.unread(), 8, "the other one begins with the third");
    scene.fill(10..15);
    assert_eq!(read(&slow, 4), Ok(entries(2..6)));
    assert_eq!(scene.ledger.unread(), 9);
    drop(slow);
    assert_eq!(scene.ledger.unread(), 5);
}

#[test]
fn a_cursor_at_the_farthest_place_is_one() {
    for farthest in [at(i64::MAX), Position { ledger: i64::MAX, entry: 0 }, Position::LATEST] {
        let scene = Scene::new();
        scene.fill(0..10);
        let cursor = scene.cursor_at(farthest).0;
        assert_eq!(read(&cursor, 10), Ok(Vec::new()));
        assert_eq!((cursor.unread(), cursor.delete(positions(0..10))), (0, Ok(0)));
        cursor.seek(farthest);
        assert_eq!((cursor.position(), cursor.unread()), (at(10), 0));
        scene.fill(10..12);
        assert_eq!(read(&cursor, 10), Ok(entries(10..12)));
    }
}

/// I38: a cursor that waits is told once of what comes, by the batch that has it.
#[test]
fn a_cursor_that_waits_is_told_once() {
    let scene = Scene::new();
    let (cursor, calls) = scene.cursor(0);
    scene.fill(0..1);
    assert_eq!((cursor.wait(), calls.count()), (Wait::More, 0), "who does not wait is not told");
    assert_eq!(read(&cursor, 10), Ok(entries(0..1)));
    assert_eq!((cursor.wait(), cursor.wait()), (Wait::Waiting, Wait::Waiting));
    scene.give(1..20);
    assert_eq!(calls.count(), 0);
    scene.worker.run_all();
    assert_eq!(calls.count(), 1);
    scene.fill(20..30);
    assert_eq!(calls.count(), 1, "it has not waited again");
    assert_eq!(read_all(&cursor), entries(1..30));
    scene.fill(30..31);
    assert_eq!(calls.count(), 2);
}

#[test]
fn each_cursor_waits_for_itself() {
    let scene = Scene::new();
    let (slow, slow_calls) = scene.cursor(0);
    let (fast, fast_calls) = scene.cursor(0);
    assert_eq!((slow.wait(), fast.wait()), (Wait::Waiting, Wait::Waiting));
    scene.fill(0..10);
    assert_eq!(read_all(&fast), entries(0..10));
    scene.fill(10..20);
    assert_eq!((slow_calls.count(), fast_calls.count()), (1, 2));
    assert_eq!((slow.unread(), fast.unread()), (20, 10));
}

/// 1.12: closing takes no more appends, and those that were taken are appended; cursors read to the end and are told once that there is one.
#[test]
fn a_closed_ledger_is_read_to_its_end_which_is_told_once() {
    let scene = Scene::new();
    let (waits, told) = scene.cursor(0);
    let (idles, untold) = scene.cursor(0);
    assert_eq!(waits.wait(), Wait::Waiting);
    scene.give(0..5);
    scene.ledger.finish();
    scene.give(5..6);
    assert_eq!(waits.wait(), Wait::Waiting, "what was taken comes first");
    scene.worker.run_all();
    assert_eq!(told.count(), 1);
    assert_eq!(read_all(&waits), entries(0..5));
    assert_eq!(waits.wait(), Wait::Closed);
    assert_eq!((read_all(&idles), idles.wait(), untold.count()), (entries(0..5), Wait::Closed, 0));
    scene.ledger.finish();
    scene.worker.run_all();
    assert_eq!((told.count(), waits.wait()), (1, Wait::Closed));
}

#[test]
fn a_cursor_that_has_read_all_is_told_of_the_end() {
    let scene = Scene::new();
    let (cursor, calls) = scene.cursor(0);
    scene.fill(0..5);
    assert_eq!(read_all(&cursor), entries(0..5));
    scene.ledger.finish();
    assert_eq!((calls.count(), cursor.wait()), (1, Wait::Closed));
}

/// 1.12: a cursor that is opened while the last appends are under way reads them before it sees the end.
#[test]
fn a_cursor_that_is_opened_during_the_close_reads_what_was_taken() {
    let scene = Scene::new();
    scene.give(0..5);
    scene.ledger.finish();
    let (cursor, calls) = scene.cursor(0);
    assert_eq!(cursor.wait(), Wait::Waiting, "five entries are on their way");
    scene.worker.run_all();
    assert_eq!(calls.count(), 1);
    assert_eq!((read_all(&cursor), cursor.wait()), (entries(0..5), Wait::Closed));
    let (late, _) = scene.cursor(0);
    assert_eq!((read_all(&late), late.wait()), (entries(0..5), Wait::Closed));
}

#[test]
fn a_ledger_that_is_dropped_has_ended() {
    let scene = Scene::new();
    let (cursor, calls) = scene.cursor(0);
    let (behind, told) = scene.cursor(0);
    scene.fill(0..5);
    assert_eq!((read_all(&cursor), cursor.wait()), (entries(0..5), Wait::Waiting));
    let Scene { ledger, worker, storage, .. } = scene;
    drop(ledger);
    worker.run_all();
    assert_eq!((calls.count(), cursor.wait()), (1, Wait::Closed));
    assert_eq!((told.count(), behind.wait()), (0, Wait::More));
    assert_eq!(read(&behind, 10), Err(ReadError::Closed), "it is closed");
    assert_eq!((behind.position(), storage.len()), (at(0), 5), "what was appended is kept");
}

/// I53, bug 51: entries are deleted in any order, once each, and the mark follows the first that is left.
#[test]
fn entries_are_deleted_in_any_order_and_the_mark_follows() {
    let scene = Scene::new();
    scene.fill(0..300);
    let (cursor, _) = scene.cursor(0);
    for n in (1..300).rev() {
        assert_eq!(cursor.delete([at(n)]), Ok(1));
        assert_eq!(cursor.delete([at(n)]), Ok(0), "once");
        assert_eq!(cursor.first_unacked(), at(0));
        assert!(cursor.is_deleted(at(n)) && !cursor.is_deleted(at(0)));
    }
    assert_eq!(cursor.delete(positions(0..300)), Ok(1));
    assert_eq!(cursor.first_unacked(), at(300));
    cursor.mark_delete(at(10)).unwrap();
    assert_eq!(cursor.first_unacked(), at(300), "never back");
    scene.fill(300..310);
    cursor.delete([at(305)]).unwrap();
    cursor.mark_delete(at(305)).unwrap();
    assert_eq!(cursor.first_unacked(), at(306), "what was deleted beyond counts");
}

#[test]
fn only_entries_of_the_ledger_that_are_there_can_be_deleted() {
    let scene = Scene::new();
    scene.fill(0..10);
    let (cursor, _) = scene.cursor(0);
    let none = [Position { ledger: ID + 1, entry: 3 }, at(10), at(-1), at(i64::MAX), at(i64::MIN)];
    for position in none {
        let refused = Err(CursorError::NoSuchEntry(position));
        assert_eq!(cursor.delete([position]), refused);
        assert_eq!(cursor.delete([at(3), position]), refused, "none of them is");
    }
    assert!(!cursor.is_deleted(at(3)));
    for position in [at(11), at(i64::MAX), Position::LATEST] {
        assert_eq!(cursor.mark_delete(position), Err(CursorError::NoSuchEntry(position)));
    }
    assert_eq!(cursor.clear_backlog(), Ok(10));
    assert_eq!(cursor.first_unacked(), at(10), "what comes later is not deleted");
    scene.fill(10..12);
    assert_eq!(read_all(&cursor), entries(10..12));
}

/// I55: a cursor reads nothing before its mark.
#[test]
fn a_cursor_is_never_behind_its_mark() {
    let scene = Scene::new();
    scene.fill(0..100);
    let (cursor, _) = scene.cursor(0);
    assert_eq!(read(&cursor, 10), Ok(entries(0..10)));
    cursor.mark_delete(at(20)).unwrap();
    assert_eq!((cursor.position(), cursor.unread()), (at(20), 80));
    assert_eq!(read(&cursor, 10), Ok(entries(20..30)));
    cursor.seek(at(0));
    assert_eq!(read(&cursor, 10), Ok(entries(20..30)), "not before the mark");
    cursor.mark_delete(at(100)).unwrap();
    assert_eq!((cursor.wait(), cursor.unread()), (Wait::Waiting, 0));
}

/// How many entries the cache has, and storage.
fn kept(scene: &Scene) -> (usize, usize) {
    (scene.ledger.cache().range_cache().len(), scene.storage.len())
}

/// How many entries each ledger has where they are trimmed.
const EACH: i64 = 1_000;

/// A ledger of such ledgers.
fn rolling() -> Scene {
    Scene::of_ledgers(EACH.cast_unsigned())
}

/// Where entry `n` is then.
fn rolled(n: i64) -> Position {
    Position { ledger: ID + n / EACH, entry: n % EACH }
}

/// Reads all there is, across ledgers, on the worker; the payloads.
fn read_across(scene: &Scene, cursor: &ManagedCursor) -> Vec<Bytes> {
    let mut all = Vec::new();
    while cursor.wait() == Wait::More {
        let answer = Answer::of(cursor, 300);
        scene.worker.run_all();
        let some = answer.once().unwrap();
        assert!(!some.is_empty(), "there was more");
        all.extend(some.into_iter().map(|entry| entry.payload));
    }
    all
}

/// I49: cache and storage lose a prefix of the entries, and none that some cursor has not deleted.
#[test]
fn only_what_the_slowest_cursor_has_deleted_is_trimmed() {
    let scene = rolling();
    let (fast, _) = scene.cursor(0);
    let (slow, _) = scene.cursor(0);
    scene.fill(0..20_000);
    fast.mark_delete(rolled(20_000)).unwrap();
    scene.worker.run_all();
    assert_eq!(kept(&scene), (20_000, 20_000));
    slow.delete((1..10_500).map(rolled).collect::<Vec<_>>()).unwrap();
    scene.worker.run_all();
    assert_eq!(kept(&scene), (20_000, 20_000), "the first entry is left");
    slow.delete([rolled(0)]).unwrap();
    scene.worker.run_all();
    assert_eq!(kept(&scene), (9_500, 10_000), "the store deletes whole ledgers");
    assert_eq!(scene.storage.asked(), (ID..ID + 10).map(Asked::Delete).collect::<Vec<_>>());
    assert_eq!(scene.storage.ledgers(), (ID + 10..=ID + 20).collect::<Vec<_>>());
    assert!(read_across(&scene, &slow).into_iter().eq((10_500..20_000).map(payload)));
}

/// Inside a ledger the cache loses what is deleted now and then; the ledger stays as it is.
#[test]
fn inside_a_ledger_what_is_deleted_leaves_the_cache_now_and_then() {
    let scene = Scene::new();
    let (fast, _) = scene.cursor(0);
    let (slow, _) = scene.cursor(0);
    scene.fill(0..5_000);
    fast.mark_delete(at(5_000)).unwrap();
    slow.mark_delete(at(1_023)).unwrap();
    assert_eq!(kept(&scene), (5_000, 5_000));
    slow.mark_delete(at(1_024)).unwrap();
    assert_eq!(kept(&scene), (5_000 - 1_024, 5_000));
    slow.delete(positions(1_025..3_000)).unwrap();
    assert_eq!(kept(&scene), (5_000 - 1_024, 5_000), "the first one is left");
    slow.delete([at(1_024)]).unwrap();
    assert_eq!(kept(&scene), (2_000, 5_000));
    scene.worker.run_all();
    assert_eq!(scene.storage.asked(), []);
    assert_eq!(read_all(&slow), entries(3_000..5_000));
}

#[test]
fn a_cursor_that_is_dropped_keeps_nothing() {
    let scene = rolling();
    let (fast, _) = scene.cursor(0);
    let (slow, calls) = scene.cursor(0);
    scene.fill(0..10_000);
    fast.mark_delete(rolled(9_000)).unwrap();
    scene.worker.run_all();
    assert_eq!(kept(&scene), (10_000, 10_000));
    assert_eq!(slow.wait(), Wait::More);
    drop(slow);
    scene.worker.run_all();
    assert_eq!(kept(&scene), (1_000, 1_000));
    drop(fast);
    scene.worker.run_all();
    assert_eq!(kept(&scene), (0, 0), "without a cursor all ledgers go but the one that is open");
    scene.fill(10_000..10_001);
    assert_eq!(kept(&scene), (1, 1));
    scene.clock.advance(Duration::from_secs(3));
    scene.fill(10_001..10_002);
    assert_eq!(kept(&scene), (1, 2), "and nothing is cached, after a while");
    assert_eq!(calls.count(), 0);
}

/// I51: a cursor that begins before what was trimmed begins with the first entry that is still there.
#[test]
fn the_earliest_entry_is_the_first_that_is_still_there() {
    let scene = rolling();
    scene.fill(0..1_000);
    let (first, _) = scene.cursor(0);
    scene.fill(1_000..10_000);
    let gone = scene.storage.ledgers()[0];
    first.mark_delete(rolled(9_500)).unwrap();
    scene.worker.run_all();
    scene.ledger.cache().range_cache().clear();
    for begins in [Position::EARLIEST, rolled(0), rolled(8_999)] {
        let (second, _) = scene.cursor_at(begins);
        assert!(gone < second.position().ledger);
        assert_eq!((second.position(), second.first_unacked()), (rolled(9_000), rolled(9_000)));
        assert!(read_across(&scene, &second).into_iter().eq((9_000..10_000).map(payload)));
        assert!(second.is_deleted(rolled(8_999)) && second.delete([rolled(8_999)]) == Ok(0));
    }
}

/// I51: cursors that open while others trim can read from where they begin.
#[test]
fn cursors_that_open_during_trims_can_read_from_where_they_begin() {
    const ENTRIES: i64 = 40_000;
    let scene = Scene::with(|options| {
        options.handover = Handover::Batched { items: 1_000, bytes: 0 };
        options.max_entries_per_ledger = EACH.cast_unsigned();
    });
    let deleter = scene.cursor(0).0;
    scene.fill(0..ENTRIES);
    std::thread::scope(|scope| {
        let deleting = scope.spawn(|| {
            for end in (0..=ENTRIES).step_by(500) {
                deleter.mark_delete(rolled(end)).unwrap();
                scene.worker.run_all();
                std::thread::yield_now();
            }
        });
        let mut opened = 0;
        while !deleting.is_finished() || opened < 10 {
            let (cursor, _) = scene.cursor(0);
            let begins = cursor.position();
            let first = (begins.ledger - ID) * EACH + begins.entry;
            if first < ENTRIES {
                let read: Vec<_> = read(&cursor, 3).unwrap().into_iter().map(|entry| entry.payload).collect();
                assert_eq!(read, (first..first + 3).map(payload).collect::<Vec<_>>());
            }
            opened += 1;
        }
        deleting.join().unwrap();
    });
    scene.worker.run_all();
    assert_eq!((scene.storage.len(), scene.storage.ledgers()), (0, vec![ID + ENTRIES / EACH]));
}

/// What is cached goes by age and by weight though nobody deletes, and comes from storage then.
#[test]
fn cached_entries_go_by_age_and_by_weight_though_nobody_deletes() {
    let (clock, passes) = (ManualClock::new(), ManualExecutor::new());
    let timers = ManualTimers::new(&clock);
    let mut options = CacheOptions::default();
    options.budget = 1_000_000;
    let cache = CacheManager::new(options, passes.clone(), timers.clone(), clock).unwrap();
    let worker = ManualExecutor::new();
    let _ends = Ends(worker.clone());
    let ledger = open(inline(worker.clone()), MemoryStorage::new(), &cache, &worker, Heard::default());
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    let cached = || ledger.cache().range_cache().len();
    let fill = |range: Range<i64>| {
        range.for_each(|n| ledger.append(Bytes::from(vec![0; 100]), n));
        worker.run_all();
        passes.run_all();
    };
    fill(0..40_000);
    let weight = ledger.cache().range_cache().weight();
    assert!((500_000..1_250_000).contains(&weight), "{weight} bytes are cached");
    // Each entry is kept for some rounds more, since the cursor still has to read it.
    for _ in 0..10 {
        timers.advance(Duration::from_secs(2));
        passes.run_all();
    }
    assert_eq!(cached(), 0, "all are too old");
    fill(40_000..41_000);
    assert_eq!(cached(), 1_000);
    let all = read_all(&cursor);
    assert!(all.iter().map(|entry| entry.position).eq((0..41_000).map(at)));
    drop((cursor, ledger, cache));
    while let Some(pass) = passes.take_next() {
        drop(pass);
    }
}

/// Deletes of many threads count each entry once, and end with all deleted.
#[test]
fn deletes_of_many_threads_count_each_entry_once() {
    const ENTRIES: i64 = 20_000;
    let scene = Scene::new();
    scene.fill(0..ENTRIES);
    let (cursor, _) = scene.cursor(0);
    let deleted: usize = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..4)
            .map(|thread: i64| {
                let cursor = &cursor;
                scope.spawn(move || {
                    let mut mark = at(0);
                    let mine = (0..ENTRIES).map(|n| (n * 7_919 + thread * 4_111) % ENTRIES);
                    let deleted = mine.filter(|n| {
                        let fresh = cursor.delete([at(*n)]) == Ok(1);
                        let now = cursor.first_unacked();
                        assert!(now >= mark, "the mark went back");
                        mark = now;
                        assert!(cursor.is_deleted(at(*n)));
                        fresh
                    });
                    deleted.count()
                })
            })
            .collect();
        threads.into_iter().map(|thread| thread.join().unwrap()).sum()
    });
    assert_eq!((deleted, cursor.first_unacked()), (20_000, at(ENTRIES)));
    assert_eq!(cursor.unread(), 0);
}

/// I34: a listener may open, read, wait by and drop cursors, its own among them.
#[test]
fn a_listener_may_open_and_drop_cursors() {
    let scene = Scene::new();
    let scene = Arc::new(scene);
    let kept: Arc<Mutex<Vec<ManagedCursor>>> = Arc::default();
    let (calls, opened) = (Calls::default(), Calls::default());
    let (inside, keeps, notes, opens) =
        (Arc::clone(&scene), Arc::clone(&kept), calls.clone(), opened.clone());
    let cursor = scene.ledger.cursor(Position::EARLIEST, move || {
        notes.note();
        let own = std::mem::take(&mut *keeps.lock());
        let confirmed = usize::try_from(confirmed(&inside.ledger)).unwrap();
        let notes = opens.clone();
        let fresh = inside.ledger.cursor(Position::EARLIEST, move || notes.note());
        assert_eq!(read(&fresh, 100).unwrap().len(), confirmed);
        assert_eq!(fresh.wait(), Wait::Waiting);
        drop(inside.cursor(0));
        drop(own);
        keeps.lock().push(fresh);
    });
    assert_eq!(cursor.wait(), Wait::Waiting);
    kept.lock().push(cursor);
    scene.fill(0..3);
    assert_eq!((calls.count(), opened.count(), kept.lock().len()), (1, 0, 1));
    scene.fill(3..4);
    assert_eq!((calls.count(), opened.count()), (1, 1), "the first one is gone, its successor is told");
    kept.lock().clear();
    scene.fill(4..5);
    assert_eq!(opened.count(), 1);
}

#[test]
fn storage_that_panics_as_it_trims_harms_nobody() {
    for mood in [Mood::Panics, Mood::Fails] {
        let scene = rolling();
        let (cursor, _) = scene.cursor(0);
        scene.fill(0..10_000);
        scene.storage.set(mood);
        cursor.mark_delete(rolled(8_500)).unwrap();
        scene.worker.run_all();
        scene.storage.set(Mood::Good);
        assert_eq!((cursor.first_unacked(), kept(&scene)), (rolled(8_500), (1_500, 10_000)), "{mood:?}");
        assert!(read_across(&scene, &cursor).into_iter().eq((8_500..10_000).map(payload)));
        cursor.mark_delete(rolled(10_000)).unwrap();
        scene.worker.run_all();
        assert_eq!(kept(&scene), (0, 8_000), "those that were not deleted are left");
        scene.timers.advance(Duration::from_secs(2));
        scene.worker.run_all();
        assert_eq!((kept(&scene), scene.storage.ledgers()), ((0, 0), vec![ID + 10]), "they are tried again");
    }
}
