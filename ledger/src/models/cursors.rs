//! Models of cursors: reads that wait, and what is kept, while others append, delete and go.

use folio_sync::atomic::AtomicU32;

use super::*;
use crate::cursor::{CursorError, CursorHead, PersistStatus, cursor_key};
use crate::encoding::Properties;
use crate::managed::CursorOptions;
use crate::storage::{MetadataStore, Versioned};
use crate::{ReadError, done};

/// How often something was told: so, and otherwise.
#[derive(Clone, Default)]
struct Told(Arc<(AtomicU32, AtomicU32)>);

impl Told {
    fn note(&self, so: bool) {
        // Relaxed: read when all threads are joined.
        if so { &self.0.0 } else { &self.0.1 }.fetch_add(1, Ordering::Relaxed);
    }

    fn counts(&self) -> (u32, u32) {
        (self.0.0.load(Ordering::Relaxed), self.0.1.load(Ordering::Relaxed))
    }
}

/// Reads one entry when there is one; notes whether it came.
fn read_or_wait(cursor: &ManagedCursor) -> Told {
    let told = Told::default();
    let tells = told.clone();
    cursor.read_or_wait(1, Vec::new(), move |read: Result<Vec<_>, ReadError>| {
        tells.note(read.is_ok_and(|entries| entries.len() == 1));
    });
    told
}

/// I38: a read that begins to wait as the entry comes has it, once.
#[test]
fn wait_racing_arrival() {
    Model::new("wait racing arrival").few_executions("one lock decides, and one word under it").check(|| {
        let (ledger, mut appender, worker) = ledger();
        let (cursor, _) = at_tail(&ledger);
        let appends = thread::spawn(move || append(&mut appender));
        let told = read_or_wait(&cursor);
        appends.join().unwrap();
        assert_eq!(told.counts(), (1, 0));
        drop(cursor);
        close(ledger, &worker);
    });
}

/// I38: a cursor that is moved back as its reader begins to wait has more, or tells it so, once.
#[test]
fn move_racing_wait() {
    model("move racing wait", || {
        let (ledger, mut appender, worker) = ledger();
        append(&mut appender);
        let (cursor, told) = at_tail(&ledger);
        let cursor = Arc::new(cursor);
        let moves = Arc::clone(&cursor);
        let other = thread::spawn(move || moves.reset(Position::EARLIEST, done::Done::new(|_| ())));
        let waits = cursor.wait() == Wait::Waiting;
        other.join().unwrap();
        worker.run_all();
        // Relaxed: all threads are joined.
        assert_eq!(told.load(Ordering::Relaxed), u64::from(waits));
        drop(cursor);
        close(ledger, &worker);
    });
}

/// I24, bug 28: a read that is called off as the entry comes has it, or was called off.
#[test]
fn cancel_racing_arrival() {
    Model::new("cancel racing arrival").few_executions("one lock decides, and one word under it").check(
        || {
            let (ledger, mut appender, worker) = ledger();
            let (cursor, _) = at_tail(&ledger);
            let told = read_or_wait(&cursor);
            let appends = thread::spawn(move || append(&mut appender));
            let is_cancelled = cursor.cancel_read();
            appends.join().unwrap();
            assert_eq!(told.counts(), (u32::from(!is_cancelled), 0));
            drop(cursor);
            close(ledger, &worker);
        },
    );
}

/// I24, trap e: a read that waits as the cursor goes and an entry comes is told once of one of them.
#[test]
fn drop_racing_arrival() {
    model("drop racing arrival", || {
        let (ledger, mut appender, worker) = ledger();
        let (cursor, _) = at_tail(&ledger);
        let told = read_or_wait(&cursor);
        let appends = thread::spawn(move || append(&mut appender));
        drop(cursor);
        appends.join().unwrap();
        let (came, did_not) = told.counts();
        assert_eq!(came + did_not, 1);
        close(ledger, &worker);
    });
}

/// A ledger with two entries, and a durable cursor that has deleted none; the metadata, where it is kept.
fn durable() -> (Ledger, ManagedCursor, ManualExecutor, Arc<MemoryMetadata>) {
    let metadata = Arc::new(MemoryMetadata::new());
    let (ledger, mut appender, worker) = open_over(numbers(AtOnce), Arc::clone(&metadata), Deaf, 50_000);
    let opened = Arc::new(Mutex::new(None));
    let put = Arc::clone(&opened);
    let done = done::Done::new(move |cursor| *put.lock() = Some(cursor));
    ledger.open_cursor("c", CursorOptions::default(), || (), done);
    worker.run_all();
    append(&mut appender);
    append(&mut appender);
    worker.run_all();
    let cursor = opened.lock().take().unwrap().unwrap();
    (ledger, cursor, worker, metadata)
}

/// What is kept of the cursor.
fn kept(metadata: &MemoryMetadata) -> CursorHead {
    let kept = Arc::new(Mutex::new(None));
    let put = Arc::clone(&kept);
    let done = Done::new(move |found: Result<Option<Versioned>, _>| *put.lock() = found.unwrap());
    // The first ledger of all has the first epoch.
    metadata.get(&cursor_key(1, "c", 0), done);
    let value = kept.lock().take().unwrap().value;
    CursorHead::decode(&value).unwrap().0
}

/// I57, I62, bug 53: a reset that meets a deletion is told when it is so, in memory and where it is kept; the deletion is before it, after it, or refused.
#[test]
fn reset_racing_delete() {
    model("reset racing delete", || {
        let (ledger, cursor, worker, metadata) = durable();
        let position = cursor.first_unacked();
        let cursor = Arc::new(cursor);
        let deletes = Arc::clone(&cursor);
        let runs = worker.clone();
        let other = thread::spawn(move || {
            let count = deletes.delete([position]);
            // A write may be under way as the reset comes.
            runs.run_all();
            count
        });
        let end = position.next().next();
        let told = Told::default();
        let tells = told.clone();
        cursor.reset(end, done::Done::new(move |reset: Result<(), CursorError>| tells.note(reset.is_ok())));
        worker.run_all();
        let count = other.join().unwrap();
        worker.run_all();
        assert_eq!(told.counts(), (1, 0));
        assert!(matches!(count, Ok(0 | 1) | Err(CursorError::Resetting)));
        assert_eq!((cursor.first_unacked(), cursor.backlog()), (end, 0));
        assert_eq!(kept(&metadata).first_unacked, (position.ledger, 2));
        drop(cursor);
        close(ledger, &worker);
    });
}

/// I58, bug 54: properties that change while something is deleted are kept with it, whichever comes first.
#[test]
fn properties_racing_delete() {
    model("properties racing delete", || {
        let (ledger, cursor, worker, metadata) = durable();
        let position = cursor.first_unacked();
        let cursor = Arc::new(cursor);
        let changes = Arc::clone(&cursor);
        let runs = worker.clone();
        let other = thread::spawn(move || {
            changes.set_properties(Properties::from([("a".to_owned(), "b".to_owned())])).unwrap();
            runs.run_all();
        });
        assert_eq!(cursor.delete([position]), Ok(1));
        other.join().unwrap();
        let told = Told::default();
        let tells = told.clone();
        cursor.flush(done::Done::new(move |kept| tells.note(kept == Ok(PersistStatus::Persisted))));
        worker.run_all();
        assert_eq!(told.counts(), (1, 0));
        let kept = kept(&metadata);
        assert_eq!((kept.first_unacked, kept.properties.len()), ((position.ledger, 1), 1));
        drop(cursor);
        close(ledger, &worker);
    });
}
