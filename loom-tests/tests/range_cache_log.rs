//! Loom models of a log in a range cache: its ends, its truncation and its budget.
//!
//! Under loom, a page has four slots, so entries 3 and 4 of a ledger are in adjacent pages.
#![cfg(loom)]
#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the model")]

use folio_range_cache::{EvictionQueue, Inserter, RangeCache};
use folio_sync::test_util::{FreshAddresses, model};
use folio_sync::thread;

/// Prevents address reuse, because pages are identified by address.
#[global_allocator]
static ALLOCATOR: FreshAddresses = FreshAddresses;

/// Returns a cache whose only entry is the last of its page. Weightless values keep a model small.
fn log_at_the_end_of_a_page() -> RangeCache<String> {
    let cache = RangeCache::new(&EvictionQueue::default());
    cache.put((1, 3), String::new()).unwrap();
    cache
}

/// Returns an inserter that holds the page of `entry`, without leaving an entry there.
fn holder_of(cache: &RangeCache<String>, entry: i64) -> Inserter<String> {
    let mut inserter = cache.inserter();
    inserter.put((1, entry), String::new()).unwrap();
    assert!(cache.remove((1, entry)));
    inserter
}

/// Asserts that `search` finds the log while `tail` appends `entry` and the previous entry is removed.
fn search_moving_log(
    cache: &RangeCache<String>,
    tail: &mut Inserter<String>,
    entry: i64,
    search: fn(&RangeCache<String>) -> Option<(i64, i64)>,
) {
    let other = cache.clone();
    let reader = thread::spawn(move || (search(&other), other));
    tail.put((1, entry), String::new()).unwrap();
    assert!(cache.remove((1, 3)));

    let (found, _other) = reader.join().unwrap();
    assert!(
        found == Some((1, 3)) || found == Some((1, entry)),
        "the log is never empty, but found {found:?}"
    );
}

#[test]
fn first_finds_a_log_that_moves_to_a_new_page() {
    model("first finds a log that moves to a new page", || {
        let cache = log_at_the_end_of_a_page();
        search_moving_log(&cache, &mut cache.inserter(), 4, RangeCache::first);
    });
}

#[test]
fn last_finds_a_log_that_moves_to_a_new_page() {
    model("last finds a log that moves to a new page", || {
        let cache = log_at_the_end_of_a_page();
        search_moving_log(&cache, &mut cache.inserter(), 4, RangeCache::last);
    });
}

#[test]
fn first_finds_a_log_that_moves_to_a_linked_page() {
    model("first finds a log that moves to a linked page", || {
        let cache = log_at_the_end_of_a_page();
        search_moving_log(&cache, &mut holder_of(&cache, 4), 4, RangeCache::first);
    });
}

#[test]
fn first_finds_a_log_whose_old_page_is_unlinked_by_a_third_thread() {
    model("first finds a log whose old page is unlinked by a third thread", || {
        let cache = log_at_the_end_of_a_page();
        let mut holder = holder_of(&cache, 2);
        let mut tail = holder_of(&cache, 4);

        let leaver = thread::spawn(move || (holder.leave(), holder));
        search_moving_log(&cache, &mut tail, 4, RangeCache::first);
        leaver.join().unwrap();
    });
}

#[test]
fn contiguous_read_never_spans_a_truncation_that_removes_nothing() {
    model("contiguous read never spans a truncation that removes nothing", || {
        let cache = log_at_the_end_of_a_page();
        let mut tail = holder_of(&cache, 4);
        let other = cache.clone();
        let reader = thread::spawn(move || (other.contiguous((1, 3), 2), other));

        assert!(cache.remove((1, 3)));
        assert_eq!(cache.truncate((1, 3)).entries, 0);
        tail.put((1, 4), String::new()).unwrap();

        let (seen, _other) = reader.join().unwrap();
        assert!(seen.len() < 2, "the read joins two logs");
    });
}

/// The put evicts the log's only entry, after it has added its own.
#[test]
fn first_finds_a_log_that_evicts_itself() {
    model("first finds a log that evicts itself", || {
        let cache = RangeCache::with_budget(1);
        cache.put((1, 0), "a".to_owned()).unwrap();
        let other = cache.clone();
        let reader = thread::spawn(move || (other.first(), other));
        cache.put((1, 1), "b".to_owned()).unwrap();

        let (first, _other) = reader.join().unwrap();
        assert!(matches!(first, Some((1, 0 | 1))), "{first:?}");
        assert_eq!((cache.range(..), cache.weight()), (vec![((1, 1), "b".to_owned())], 1));
    });
}

#[test]
fn inserter_that_raced_a_resize_obeys_the_new_budget() {
    model("inserter that raced a resize obeys the new budget", || {
        let cache = RangeCache::with_budget(160);
        let mut tail = cache.inserter();
        tail.put((1, 0), "a".to_owned()).unwrap();

        // A weightless entry never trims, which keeps the model small.
        let writer = thread::spawn(move || (tail.put((1, 1), String::new()).unwrap(), tail));
        cache.set_budget(2).unwrap();

        let ((), mut tail) = writer.join().unwrap();
        tail.put((1, 2), "bc".to_owned()).unwrap();
        assert_eq!((cache.first(), cache.last(), cache.weight()), (Some((1, 1)), Some((1, 2)), 2));
    });
}
