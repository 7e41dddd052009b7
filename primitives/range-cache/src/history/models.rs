//! Loom models of threads that update or read the history of one page at the same time.
#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the model")]

use folio_sync::test_util::Model;
use folio_sync::{Arc, thread};

use crate::index::{Index, Link, Linked, Owned};
use crate::page::{Fate, Owner, Reclaimed, Single, Values};
use crate::range::PageKey;

type Page = Linked<()>;

/// The owner of a page that stays open.
struct Unowned;

impl Owner<()> for Unowned {
    fn retiring<'a>(&self, _: impl Iterator<Item = &'a ()>) {}

    fn released(&self, _: &Values<()>, _: bool, fate: Fate) {
        assert_eq!(fate, Fate::Open);
    }
}

fn insert(page: &Page, slot: u32) {
    page.history.insert(&page.page, &mut Single::new(slot, ()));
}

fn linked_page() -> (Index<()>, Arc<Owned<()>>) {
    let index = Index::new(Arc::default());
    let Link::Linked(page) = index.link(None, Linked::boxed(PageKey { ledger: 1, number: 0 })) else {
        unreachable!("the index is empty")
    };
    (index, Arc::new(page))
}

/// Runs `prepare`, and then `change` while another thread runs `look`.
fn observe(name: &'static str, prepare: fn(&Page), change: fn(&Page), look: fn(&Page)) {
    Model::new(name).few_executions("one thread only loads").check(move || {
        let (_index, page) = linked_page();
        prepare(&page);

        let other = Arc::clone(&page);
        let thread = thread::spawn(move || (look(&other), other));
        change(&page);
        thread.join().unwrap();
    });
}

/// Runs `prepare`, then `update` for the slots 1 and 2 at once, and then `check`.
fn race(name: &'static str, prepare: fn(&Page), update: fn(&Page, u32), check: fn(&Page)) {
    Model::new(name).at_every_step().few_executions("the race is on a single word").check(move || {
        let (_index, page) = linked_page();
        prepare(&page);

        let other = Arc::clone(&page);
        let thread = thread::spawn(move || (update(&other, 1), other));
        update(&page, 2);

        thread.join().unwrap();
        check(&page);
    });
}

#[test]
fn racing_first_truncations_are_both_counted() {
    let truncate = |page: &Page, _| page.history.count_truncation(0b10);
    let check = |page: &Page| {
        assert_eq!([page.history.truncations_before(1), page.history.truncations_before(2)], [0, 2]);
    };
    race("racing first truncations", |_| (), truncate, check);
}

#[test]
fn racing_inserts_are_both_written() {
    let record = |page: &Page, slot: u32| page.history.record_insert(&page.page, 1 << slot);
    race("racing inserts are both written", |_| (), record, |page| assert_eq!(page.written(), 0b110));
}

#[test]
fn refills_after_racing_removals_are_both_counted() {
    let remove = |page: &Page, slot: u32| page.history.record_removal(&page.page, 1 << slot);
    let check = |page: &Page| {
        page.history.record_refill(0b010);
        page.history.record_refill(0b100);
        assert_eq!(page.history.truncations(), 2);
    };
    race(
        "refills after racing removals",
        |page| page.history.record_insert(&page.page, 0b110),
        remove,
        check,
    );
}

#[test]
fn racing_refills_are_each_counted_once() {
    let prepare = |page: &Page| {
        page.history.record_insert(&page.page, 0b110);
        page.history.record_removal(&page.page, 0b110);
    };
    let check = |page: &Page| {
        page.history.record_refill(0b110);
        assert_eq!(page.history.truncations(), 2);
    };
    race("racing refills", prepare, |page, slot| page.history.record_refill(1 << slot), check);
}

/// Both threads invert the slot's bit, so exactly one of them may do so.
#[test]
fn slot_of_a_refusal_that_races_with_an_append_is_written() {
    let update = |page: &Page, thread: u32| {
        if thread == 1 {
            page.page.append(&mut Single::new(1, ()));
        } else {
            page.history.record_written(&page.page, 0b10);
        }
    };
    race("refusal racing an append", |_| (), update, |page| assert_eq!(page.written(), 0b10));
}

/// Otherwise a reader would take an entry that has just been inserted for an evicted one.
#[test]
fn slot_that_is_seen_written_is_seen_present() {
    let look = |page: &Page| assert!(page.written() == 0 || page.page.present(u64::MAX) == 0b10);
    observe("written slot is present", |_| (), |page| insert(page, 1), look);
}

/// Otherwise a reader would take its mark after a truncation, and still copy a removed entry.
#[test]
fn slot_whose_truncation_is_seen_is_seen_empty() {
    // The first truncation installs the counts, which would also publish the removal.
    let prepare = |page: &Page| {
        page.history.count_truncation(0b10);
        insert(page, 1);
    };
    let truncate = |page: &Page| {
        assert_eq!(page.page.list_remove(0b10, &Unowned, &mut Reclaimed::new()), 0b10);
        page.history.count_truncation(0b10);
    };
    let look = |page: &Page| assert!(page.history.truncations() == 1 || page.page.present(u64::MAX) == 0);
    observe("truncated slot is empty", prepare, truncate, look);
}
