//! Runs a writer, three tailing readers and a trimmer on one cache.
//!
//! Usage: `tailing [ENTRIES]`. `ENTRIES` defaults to 1,000,000.
#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "an example uses the standard library's threads and clock"
)]

use std::error::Error;
use std::sync::atomic::{AtomicI64, Ordering};
use std::thread;

use bytes::Bytes;
use folio_range_cache::{EvictionOptions, EvictionQueue, RangeCache};
use folio_sync::time::Instant;

const LEDGER: i64 = 1;
const READERS: usize = 3;
const BUDGET: u64 = 16 << 20;
/// The maximum number of entries by which the writer may lead the slowest reader.
const MAX_LAG: i64 = 50_000;

fn main() -> Result<(), Box<dyn Error>> {
    let entries: i64 = std::env::args().nth(1).map_or(Ok(1_000_000), |text| text.parse())?;
    let mut options = EvictionOptions::default();
    options.budget = BUDGET;
    let queue = EvictionQueue::new(options);
    let cache = RangeCache::new(&queue);
    let origin = std::time::Instant::now();
    let now = || Instant::ORIGIN + origin.elapsed();
    let written = AtomicI64::new(0);
    let read: [AtomicI64; READERS] = Default::default();
    let (mut misses, start) = (0, now());

    thread::scope(|scope| {
        scope.spawn(|| {
            let mut tail = cache.inserter();
            for entry in 0..entries {
                while entry - slowest(&read) > MAX_LAG {
                    thread::yield_now();
                }
                // A rejected entry becomes a cache miss, which a broker would read from storage.
                let _inserted = tail.insert((LEDGER, entry), Bytes::from(vec![7; 128]), 1, now());
                // Release: a reader that sees the new count also sees the insert.
                written.store(entry + 1, Ordering::Release);
                if entry % 1024 == 0 {
                    let _evicted = queue.evict_before(now() - std::time::Duration::from_secs(1), now());
                    if queue.charged_weight() > BUDGET {
                        let _evicted = queue.evict_weight(BUDGET / 10, now());
                    }
                }
            }
        });
        let readers: Vec<_> = read
            .iter()
            .map(|progress| {
                let (cache, written) = (&cache, &written);
                scope.spawn(move || {
                    let (mut next, mut misses) = (0, 0);
                    while next < entries {
                        let end = written.load(Ordering::Acquire).min(next + 100);
                        let mut hits = 0;
                        cache.for_each_in_range((LEDGER, next)..(LEDGER, end), |_, _| hits += 1);
                        cache.mark_range_read((LEDGER, next)..(LEDGER, end));
                        misses += end - next - hits;
                        next = end;
                        progress.store(next, Ordering::Release);
                        thread::yield_now();
                    }
                    misses
                })
            })
            .collect();
        scope.spawn(|| {
            let mut trimmed = 0;
            while trimmed < entries {
                trimmed = slowest(&read);
                cache.remove_range(..(LEDGER, trimmed));
                thread::yield_now();
            }
        });
        misses = readers.into_iter().map(|reader| reader.join().unwrap_or(entries)).sum();
    });

    queue.evict_before(now(), now())?;
    let elapsed = now().since(start);
    println!("{entries} entries, read {READERS} times each, {misses} misses, in {elapsed:.1?}");
    println!("left: {} entries, {} pages, {} keys", cache.len(), cache.pages(), queue.keys());
    Ok(())
}

/// Returns the ID of the entry that the slowest reader reads next.
fn slowest(read: &[AtomicI64; READERS]) -> i64 {
    read.iter().map(|progress| progress.load(Ordering::Acquire)).min().unwrap_or(0)
}
