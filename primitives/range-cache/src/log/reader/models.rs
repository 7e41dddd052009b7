//! Loom models of a reader that races with a truncation and the appends of the next leader.
//!
//! Under loom, a page has four slots. A value is the term that wrote it.
#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the model")]

use std::ops::Range;

use folio_sync::test_util::model;
use folio_sync::thread;

use super::LogReader;
use crate::{EvictionQueue, LogError, RangeCache};

type Term = u8;
type Cache = RangeCache<Term, fn(&Term) -> u64>;

/// Returns a cache with entries of term 1 at `indexes`. Weightless values keep a model small.
fn cache(indexes: Range<u64>) -> Cache {
    let cache: Cache = RangeCache::new(&EvictionQueue::default()).with_weigher(|_| 0);
    cache.writer(0).append(indexes.start, indexes.map(|_| 1)).unwrap();
    cache
}

fn read(reader: &mut LogReader<Term>, max_entries: usize) -> Result<Vec<u8>, LogError> {
    let mut buffer = Vec::new();
    reader.read(&mut buffer, max_entries, u64::MAX)?;
    Ok(buffer)
}

/// Races one read at `position` with a truncation at `from` and an append of term 2 at `position`.
///
/// Returns the results of that read, and of one more after the race.
fn race(cache: &Cache, position: u64, from: u64) -> [Result<Vec<u8>, LogError>; 2] {
    let mut reader = cache.reader(0, position).unwrap();
    let mut log = cache.writer(0);
    // This keeps the reader's pages linked. The index's models cover unlinking, which multiplies the executions.
    let _holder = cache.reader(0, position).unwrap();
    let writer = thread::spawn(move || {
        log.truncate(from).unwrap();
        log.append(position, [2]).unwrap();
        log
    });

    let raced = read(&mut reader, 1);
    writer.join().unwrap();
    [raced, read(&mut reader, 1)]
}

fn check_truncation_before(name: &'static str, position: u64) {
    model(name, move || {
        let [raced, later] = race(&cache(position..position + 1), position, position - 1);
        assert_ne!(raced, Ok(vec![2]), "the read joins two leaders");
        assert_eq!(later, Err(LogError::Truncated));
    });
}

#[test]
fn reader_reports_a_truncation_in_its_page() {
    check_truncation_before("reader reports a truncation in its page", 2);
}

#[test]
fn reader_that_enters_a_page_reports_a_truncation_of_the_previous_one() {
    check_truncation_before("reader that enters a page reports a truncation", 4);
}

fn check_truncation_at(name: &'static str, position: u64) {
    model(name, move || {
        let [raced, later] = race(&cache(position..position + 1), position, position);
        let expected = match *raced.unwrap() {
            [] => Ok(vec![2]),
            [1] => Err(LogError::Truncated),
            _ => Ok(vec![]),
        };
        assert_eq!(later, expected, "a truncation is reported exactly if the reader has one of its entries");
    });
}

#[test]
fn reader_reports_a_truncation_of_the_entry_that_it_reads() {
    check_truncation_at("reader reports a truncation of the entry that it reads", 2);
}

#[test]
fn reader_reports_a_truncation_of_the_page_that_it_enters() {
    check_truncation_at("reader reports a truncation of the page that it enters", 4);
}

/// Removing the front of a log is no error, so only the insert can report that the entries are new ones.
#[test]
fn reader_reports_a_refill_of_the_entry_before_it() {
    model("reader reports a refill of the entry before it", || {
        let cache = cache(0..2);
        let mut reader = cache.reader(0, 1).unwrap();
        assert_eq!(cache.remove_range((0, 0)..(0, 2)).entries, 2);

        let mut log = cache.writer(0);
        let writer = thread::spawn(move || (log.append(0, [2, 2]).unwrap(), log));
        assert_ne!(read(&mut reader, 1), Ok(vec![2]), "the read joins two leaders");

        writer.join().unwrap();
        assert_eq!(read(&mut reader, 1), Err(LogError::Truncated));
    });
}
