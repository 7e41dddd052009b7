//! Appends to a durable log from eight threads, reads it back, and reopens it. The log is in `log.rs`.
//!
//! Run with `cargo run -p folio-executor --example durable_log`. It uses a temporary directory.

// The model checkers do not support files, and ThreadSanitizer misreads the standard channels.
#![cfg_attr(all(any(loom, shuttle, tsan), not(test)), no_main)]
#![cfg(not(any(loom, shuttle, tsan)))]
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "examples use `std` types directly")]

mod log;

use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};
use std::{io, thread};

use folio_executor::Sender;

use crate::log::{Append, ENTRY_BYTES, Entry, Reader};

const PRODUCERS: u8 = 8;
const ENTRIES_PER_PRODUCER: u32 = 2_500;

type Error = Box<dyn std::error::Error + Send + Sync>;

fn main() -> Result<(), Error> {
    let directory = tempfile::tempdir()?;
    let (writer, reader) = log::open(directory.path())?;

    let mut producers = Vec::new();
    for producer in 0..PRODUCERS {
        let appends = writer.sender();
        producers.push(thread::spawn(move || produce(&appends, producer)));
    }
    for producer in producers {
        producer.join().map_err(|_| "a producer panicked")??;
    }

    let entries = read_all(&reader)?;
    check_order(&entries);
    report(&reader, entries.len());
    writer.finish().wait()?;

    // The reopened log has an empty cache, so these entries come from the file.
    let (writer, reader) = log::open(directory.path())?;
    assert!(read_all(&reader)? == entries, "the reopened log has different entries");
    writer.finish().wait()?;

    println!("reopened     the file has every entry once, in each producer's order");
    Ok(())
}

/// Returns an entry that starts with its producer and its sequence number.
fn entry(producer: u8, sequence: u32) -> [u8; ENTRY_BYTES] {
    let mut entry = [0; ENTRY_BYTES];
    entry[0] = producer;
    entry[1..5].copy_from_slice(&sequence.to_be_bytes());
    entry
}

/// Appends one producer's entries, and waits until all of them are synced.
fn produce(appends: &Sender<Append>, producer: u8) -> Result<(), Error> {
    let (receipt, receipts) = mpsc::channel();
    for sequence in 0..ENTRIES_PER_PRODUCER {
        appends.submit_blocking(Append { entry: entry(producer, sequence), receipt: receipt.clone() })?;
    }

    // Without this sender, `recv` fails instead of hanging if an append is dropped.
    drop(receipt);
    for _ in 0..ENTRIES_PER_PRODUCER {
        receipts.recv()?.map_err(io::Error::from)?;
    }
    Ok(())
}

fn read_all(reader: &Arc<Reader>) -> Result<Vec<Entry>, Error> {
    let (done, result) = mpsc::channel();
    read_rest(reader, Vec::new(), done);
    Ok(result.recv()??)
}

/// Reads the log after `entries`. Each read starts from the previous one's callback, as in a broker.
fn read_rest(reader: &Arc<Reader>, mut entries: Vec<Entry>, done: mpsc::Sender<io::Result<Vec<Entry>>>) {
    let next_reader = Arc::clone(reader);
    reader.read(entries.len() as u64, move |result| match result {
        Ok(more) if more.is_empty() => done.send(Ok(entries)).expect("`read_all` is waiting"),
        Ok(more) => {
            entries.extend(more);
            read_rest(&next_reader, entries, done);
        }
        Err(error) => done.send(Err(error)).expect("`read_all` is waiting"),
    });
}

fn check_order(entries: &[Entry]) {
    for producer in 0..PRODUCERS {
        let stored = entries.iter().filter(|entry| entry[0] == producer).cloned();
        let sent = (0..ENTRIES_PER_PRODUCER).map(|sequence| Entry::from(entry(producer, sequence)));
        assert!(stored.eq(sent), "an entry of producer {producer} is missing, repeated or out of order");
    }
}

fn report(reader: &Reader, entries: usize) {
    let syncs = reader.statistics.syncs.load(Ordering::Relaxed);
    println!("executor     {PRODUCERS} threads appended {entries} entries with {syncs} syncs");

    let hits = reader.statistics.cache_hits.load(Ordering::Relaxed);
    println!("range cache  {hits} entries were read from memory, and {} from the file", entries - hits);

    let reads = reader.statistics.reads.load(Ordering::Relaxed);
    let queued = reader.completer.counts().queued;
    println!("completer    {} callbacks ran inline, and {queued} on a fresh stack", reads - queued);
}

#[test]
fn entries_are_read_in_order_before_and_after_reopening() -> Result<(), Error> {
    main()
}
