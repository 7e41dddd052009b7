//! Two producer threads append to a managed ledger while a reader thread follows its tail.
//!
//! Usage: `following [ENTRIES_PER_PRODUCER]`
#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "an example uses the standard library's threads and clock"
)]

#[cfg(not(any(loom, shuttle)))]
fn main() -> Result<(), Box<dyn std::error::Error>> {
    example::main()
}

/// Does nothing, because loom and shuttle builds have no system clock or timers.
#[cfg(any(loom, shuttle))]
fn main() {}

#[cfg(not(any(loom, shuttle)))]
mod example {
    use std::error::Error;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::thread;
    use std::time::Duration;

    use bytes::Bytes;
    use folio_ledger::{
        AppendError, AppendSink, LedgerFactory, LedgerOptions, ManagedCursor, Policy, Position, ReadError,
        wait,
    };
    use folio_sync::time::Instant;

    const PRODUCERS: u32 = 2;

    /// Counts successful and failed appends. It does not identify them, so the token is `()`.
    #[derive(Clone, Default)]
    struct CountingSink {
        appended: Arc<AtomicU64>,
        failed: Arc<AtomicU64>,
    }

    impl AppendSink<()> for CountingSink {
        fn appended(&self, (): (), result: Result<Position, AppendError>, _at: Instant) {
            let count = if result.is_ok() { &self.appended } else { &self.failed };
            count.fetch_add(1, Ordering::Relaxed);
        }
    }

    pub(crate) fn main() -> Result<(), Box<dyn Error>> {
        let per_producer: u32 = std::env::args().nth(1).map_or(Ok(50_000), |text| text.parse())?;
        let sink = CountingSink::default();
        // Complete cached reads on the calling thread, and roll a ledger over as soon as it is full. The cursor
        // is not durable, so its entries are trimmed only if the retention says so.
        let options = LedgerOptions {
            completion: Policy::Inline,
            min_roll_age: Duration::ZERO,
            retention_bytes: Some(0),
            ..LedgerOptions::default()
        };
        let factory = LedgerFactory::builder().options(options).in_memory()?;
        let ledger = wait(factory.open("events", sink.clone()))?;
        // Without retained bytes, entries are trimmed unless a cursor needs them, so open it before the first append.
        let cursor = ledger.cursor(Position::EARLIEST, || ());
        let start = std::time::Instant::now();

        let entries_read = thread::scope(|scope| {
            let reader = scope.spawn(|| follow(&cursor));
            let producers: Vec<_> = (0..PRODUCERS)
                .map(|producer| {
                    let ledger = &ledger;
                    scope.spawn(move || {
                        (0..per_producer).for_each(|sequence| ledger.append(encode(producer, sequence), ()));
                    })
                })
                .collect();
            for producer in producers {
                producer.join().expect("a producer panicked");
            }
            wait(ledger.flush()).expect("the flush should complete");
            let statistics = ledger.statistics();
            let failed = sink.failed.load(Ordering::Relaxed);
            println!(
                "{} appended, {failed} failed, in {} ledgers",
                statistics.appended_entries, statistics.created_ledgers
            );
            // Signal the end of the log, so that the reader exits after the last entry.
            ledger.finish();
            reader.join().expect("the reader panicked")
        })?;

        let cache_stats = ledger.cache().snapshot();
        println!(
            "{entries_read} read in {:?}: {} from the cache, {} from storage",
            start.elapsed(),
            cache_stats.entries_hit,
            cache_stats.storage_entries
        );
        assert_eq!(
            (entries_read, sink.appended.load(Ordering::Relaxed)),
            (u64::from(PRODUCERS * per_producer), entries_read)
        );
        wait(factory.close())?;
        Ok(())
    }

    /// Reads and acknowledges entries until the end of the log, and returns their count.
    ///
    /// Panics if a producer's entries arrive out of order.
    fn follow(cursor: &ManagedCursor) -> Result<u64, ReadError> {
        let (mut expected, mut entries_read) = ([0; PRODUCERS as usize], 0);
        loop {
            let entries = match wait(cursor.next_entries(1_000)) {
                Err(ReadError::NoMoreEntries) => return Ok(entries_read),
                read => read?,
            };
            for entry in &entries {
                let (producer, sequence) = decode(&entry.payload);
                assert_eq!(sequence, expected[producer], "a producer's entries are out of order");
                expected[producer] += 1;
            }
            entries_read += entries.len() as u64;
            cursor.mark_delete(cursor.position()).expect("the read position should be valid");
        }
    }

    fn encode(producer: u32, sequence: u32) -> Bytes {
        let mut payload = vec![0x5a; 128];
        payload[..4].copy_from_slice(&producer.to_le_bytes());
        payload[4..8].copy_from_slice(&sequence.to_le_bytes());
        payload.into()
    }

    fn decode(payload: &[u8]) -> (usize, u32) {
        let field = |offset: usize| {
            let bytes = payload[offset..offset + 4].try_into().expect("the slice should be 4 bytes long");
            u32::from_le_bytes(bytes)
        };
        (field(0) as usize, field(4))
    }
}
