//! Benchmarks of tailing reads during appends, and of catch-up reads of a backlog.

use std::sync::Arc;
use std::sync::mpsc::channel;
use std::thread;

use bytes::Bytes;
use folio_ledger::{Entry, ManagedCursor, Position, ReadError, Wait};

use super::append::{Producer, Told, produce};
use super::beside;
use super::world::{Storage, World};
use crate::runner::{Block, Case, Effort, Mark, Sample, Target, sample_between, with_rate};

const TAIL: &str = "cached reads at the tail, beside a thread that appends";
const CATCH_UP: &str = "catching up";
const READERS: [usize; 2] = [1, 20];
/// Entries per full trial, and entries per read.
const ENTRIES: u64 = 400_000;
const BATCH: usize = 100;
/// The cache budget in bytes, large enough for all entries.
const CACHED: u64 = 256 << 20;

fn name(readers: usize) -> String {
    if readers == 1 { "1 reader".to_owned() } else { format!("{readers} readers") }
}

pub(super) fn tail() -> Block {
    let case = |readers| Case::new(name(readers), move |effort| at_the_tail(readers, effort));
    Block::new(TAIL, READERS.map(case).into())
}

pub(super) fn catch_up() -> Block {
    let cases = [
        Case::new("cached", |effort| behind(Storage::Memory, CACHED, effort)),
        Case::new("from memory", |effort| behind(Storage::Memory, 0, effort)),
        Case::new("from files", |effort| behind(Storage::Synced, 0, effort)),
    ];
    Block::new(CATCH_UP, cases.into())
}

pub(super) fn targets() -> Vec<Target> {
    vec![
        beside(TAIL, &name(20), &name(1)),
        beside(CATCH_UP, "from memory", "cached"),
        beside(CATCH_UP, "from files", "cached"),
    ]
}

/// Reads and acknowledges `left` entries, parking whenever the cursor has caught up.
fn follow(cursor: &ManagedCursor, mut left: u64) {
    let (tell, told) = channel();
    let mut buffer = Vec::new();
    while left > 0 {
        match cursor.wait() {
            Wait::More => {
                let tell = tell.clone();
                cursor.read(BATCH, buffer, move |read: Result<Vec<Entry>, ReadError>| {
                    let _ = tell.send(read);
                });
                buffer = told.recv().expect("the callback should run").expect("the read should succeed");
                assert!(!buffer.is_empty(), "a read after `Wait::More` should return entries");
                left -= buffer.len() as u64;
                buffer.clear();
                cursor.mark_delete(cursor.position()).expect("the acknowledgement should succeed");
            }
            _ => thread::park(),
        }
    }
}

fn at_the_tail(readers: usize, effort: Effort) -> Sample {
    let entries = effort.scale(ENTRIES);
    let world: World<Arc<Producer>> = World::open(Storage::Memory, CACHED, effort, Told);
    let payload = Bytes::from(vec![7; 128]);
    let start = thread::scope(|scope| {
        let (begins, begin) = channel::<()>();
        for _ in 0..readers {
            let (ledger, begins) = (&world.ledger, begins.clone());
            scope.spawn(move || {
                let reader = thread::current();
                let cursor = ledger.cursor(Position::EARLIEST, move || reader.unpark());
                begins.send(()).expect("the receiver should be alive");
                follow(&cursor, entries);
            });
        }
        for _ in 0..readers {
            begin.recv().expect("every reader should start");
        }
        let start = Mark::now();
        produce(&world.ledger, &payload, entries);
        start
    });
    let sample = sample_between(start, Mark::now(), entries * readers as u64);
    world.shut();
    with_rate(sample)
}

fn behind(storage: Storage, cached: u64, effort: Effort) -> Sample {
    let entries = effort.scale(ENTRIES);
    let world: World<Arc<Producer>> = World::open(storage, cached, effort, Told);
    let payload = Bytes::from(vec![7; 128]);
    let cursor = world.ledger.cursor(Position::EARLIEST, || ());
    thread::scope(|scope| {
        for _ in 0..64 {
            scope.spawn(|| produce(&world.ledger, &payload, entries.div_ceil(64)));
        }
    });
    let start = Mark::now();
    follow(&cursor, entries);
    let sample = sample_between(start, Mark::now(), entries);
    drop(cursor);
    world.shut();
    with_rate(sample)
}
