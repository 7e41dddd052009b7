//! Caches the tail of a Raft log. Each new leader overwrites a suffix while a follower replicates entries.
//!
//! Run it with `cargo run --release -p folio-range-cache --example raft_log`.
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "examples use std threads")]

use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;

use folio_range_cache::{LogError, NextEntry, RangeCache, Weigh};

/// The Raft group, which is the log's ID in the cache.
const GROUP: u64 = 0;

/// The limits of one message to the follower.
const MAX_ENTRIES: usize = 64;
const MAX_BYTES: u64 = 8 << 10;

#[derive(Clone)]
struct Entry {
    term: u64,
    /// The term of the entry before this one, with which the example checks what the follower reads.
    previous_term: u64,
    command: Arc<[u8]>,
}

impl Weigh for Entry {
    fn weight(&self) -> u64 {
        self.command.weight()
    }

    fn counts_bytes(&self) -> bool {
        true
    }
}

struct Group {
    cache: RangeCache<Entry>,
    /// The entries before this index are never truncated.
    committed: AtomicU64,
    is_stopped: AtomicBool,
}

/// Appends 100 entries in each term, and commits 90. The next leader overwrites the other 10.
fn lead(group: &Group) -> Result<(), Box<dyn Error>> {
    let mut log = group.cache.writer(GROUP);
    for term in 1..=1_000 {
        let first = group.committed.load(Ordering::Acquire);
        log.truncate(first)?;

        let previous_term = |offset| if offset == 0 { term - 1 } else { term };
        let entry =
            |offset| Entry { term, previous_term: previous_term(offset), command: Arc::from([0; 256]) };
        log.append(first, (0..100).map(entry))?;
        group.committed.store(first + 90, Ordering::Release);
    }
    Ok(())
}

/// Follows the log until the group stops. Returns the number of entries that it has read.
fn replicate(group: &Group) -> Result<usize, LogError> {
    let mut reader = group.cache.reader(GROUP, 0)?;
    let mut message = Vec::new();
    let mut last_term = None;
    let mut replicated = 0;

    while !group.is_stopped.load(Ordering::Acquire) {
        let committed = group.committed.load(Ordering::Acquire);
        match reader.read(&mut message, MAX_ENTRIES, MAX_BYTES) {
            Ok(0) if reader.next_entry() != NextEntry::Evicted => thread::yield_now(),
            // A real leader would read evicted entries from disk, and search for the index at which the logs agree.
            Ok(0) | Err(LogError::Truncated) => {
                reader.seek(committed)?;
                last_term = None;
            }
            read => replicated += read?,
        }

        for entry in message.drain(..) {
            assert!(last_term.is_none_or(|term| term == entry.previous_term), "two leaders are never joined");
            last_term = Some(entry.term);
        }
    }
    Ok(replicated)
}

fn main() -> Result<(), Box<dyn Error>> {
    let cache = RangeCache::with_budget(1 << 20);
    let group = Group { cache, committed: AtomicU64::new(0), is_stopped: AtomicBool::new(false) };

    thread::scope(|scope| {
        let follower = scope.spawn(|| replicate(&group));
        let led = lead(&group);
        group.is_stopped.store(true, Ordering::Release);

        let replicated = follower.join().expect("the follower does not panic")?;
        println!("replicated {replicated} entries, and cached {} bytes", group.cache.weight());
        led
    })
}
