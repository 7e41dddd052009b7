//! Benchmarks of cursor acknowledgement, persistence and memory use.
//!
//! The measured cursors are durable and have default options, except where the memory of acknowledgement
//! holes is measured. Acknowledgement runs on one thread over a backlog of one million entries, and is
//! compared with an uncontended compare-and-set in the same run.
//!
//! Ledgers roll over at 50,000 entries. An extra cursor retains all entries, so trimming is not measured.

mod ack;
mod memory;
mod persist;

use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use folio_ledger::{AppendError, AppendSink, CursorOptions, ManagedCursor, ManagedLedger, Position};
use folio_sync::time::Instant;

use super::ledger::{Storage, World};
use crate::fixtures::answer;
use crate::runner::{Effort, Group};

/// Returns the `cursors` group.
pub fn group() -> Group {
    let blocks = vec![ack::block(), persist::block(), memory::block()];
    let targets = [ack::targets(), persist::targets(), memory::targets()].concat();
    Group { name: "cursors", blocks, targets }
}

/// Collects the positions of appended entries, to be sent once there are `wanted` of them.
struct Places {
    wanted: usize,
    there: Mutex<Vec<Position>>,
    tell: Sender<Vec<Position>>,
}

/// An append sink that records each entry's position.
struct Note;

impl AppendSink<Arc<Places>> for Note {
    fn appended(&self, places: Arc<Places>, result: Result<Position, AppendError>, _at: Instant) {
        let mut there = places.there.lock().unwrap_or_else(PoisonError::into_inner);
        there.push(result.expect("the append should succeed"));
        if there.len() == places.wanted {
            let _ = places.tell.send(std::mem::take(&mut there));
        }
    }
}

type Ledger = ManagedLedger<Arc<Places>>;

/// Returns a fixture with an empty, uncached managed ledger that rolls over at 50,000 entries.
fn world(storage: Storage, effort: Effort) -> World<Arc<Places>> {
    World::of(50_000, storage, 0, effort, Note)
}

/// Appends `entries` entries and returns their positions once all are confirmed.
fn fill(ledger: &Ledger, entries: u64) -> Vec<Position> {
    let (tell, told) = channel();
    let wanted = usize::try_from(entries).expect("the entry count should fit in usize");
    let places = Arc::new(Places { wanted, there: Mutex::new(Vec::with_capacity(wanted)), tell });
    for _ in 0..entries {
        ledger.append(Bytes::from_static(b"entry"), Arc::clone(&places));
    }
    told.recv().expect("all appends should complete")
}

/// Returns a non-durable cursor at the start of `ledger`, which prevents trimming until it is dropped.
fn keeper(ledger: &Ledger) -> ManagedCursor {
    ledger.cursor(Position::EARLIEST, || ())
}

/// Opens and returns a durable cursor with default options.
fn durable(ledger: &Ledger, name: &str) -> ManagedCursor {
    answer(ledger.open_cursor(name, CursorOptions::default(), || ()))
}
