//! Caches the tail of a Raft log. Each new leader overwrites a suffix while a reader replicates entries.
//!
//! Run it with `cargo run --release -p folio-range-cache --example raft_log`.
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "examples use std threads")]

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use folio_range_cache::{NotInserted, RangeCache, Weigh};

/// The Raft group, which is the first half of each position.
const GROUP: i64 = 0;

#[derive(Clone)]
struct Entry {
    term: u64,
    command: Arc<[u8]>,
}

impl Weigh for Entry {
    fn weight(&self) -> u64 {
        self.command.weight()
    }
}

/// Appends 100 entries per term, after discarding the last 10 of the term before.
fn append(log: &RangeCache<Entry>) -> Result<(), NotInserted<Entry>> {
    let mut tail = log.inserter();
    for term in 1..=1_000 {
        let conflict = log.last().map_or(1, |(_, last)| last - 9);
        log.truncate((GROUP, conflict));
        for index in conflict..conflict + 100 {
            tail.put((GROUP, index), Entry { term, command: Arc::from([0; 256]) })?;
        }
    }
    Ok(())
}

fn main() -> Result<(), NotInserted<Entry>> {
    let (log, done) = (RangeCache::<Entry>::with_budget(1 << 20), AtomicBool::new(false));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !done.load(Ordering::Relaxed) {
                // On a miss, a real replicator would read from disk instead.
                let Some((_, last)) = log.last() else { continue };
                let batch = log.contiguous((GROUP, last - 63), 64);
                assert!(batch.is_sorted_by_key(|entry| entry.term));
            }
        });
        let appended = append(&log);
        done.store(true, Ordering::Relaxed);
        appended
    })?;
    println!("cached {:?} to {:?}, {} bytes", log.first(), log.last(), log.weight());
    Ok(())
}
