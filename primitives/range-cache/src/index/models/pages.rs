//! Loom models of pages that are linked, unlinked, replaced and freed while other threads hold them.
#![allow(clippy::disallowed_types, reason = "std types hide test bookkeeping from loom")]

use std::sync::atomic::{AtomicUsize, Ordering};

use folio_sync::test_util::{Model, model, spurious_every};

use super::*;

/// The page under test. `BESIDE` shares its leaf and can keep that leaf linked.
const AT: PageKey = key(0);
const BESIDE: PageKey = key(1);

/// Creates an index in which the leaf of `AT` stays linked until the returned page is closed.
fn with_leaf() -> (Arc<Shelf>, Owned<Tracked<u32>>) {
    let shelf = Shelf::new();
    let beside = shelf.open(BESIDE);
    (shelf, beside)
}

/// I14: an insert races with the removal that seals its page. The value is found in the page or its
/// successor.
#[test]
fn insert_against_seal() {
    model("insert against seal, through the index", || {
        let shelf = Shelf::new();
        assert!(shelf.insert(AT, 0, 7));
        let inserts = spawn(&shelf, |shelf| assert!(shelf.insert(AT, 1, 8)));
        assert_eq!(shelf.remove(AT, 1), 1);
        inserts.join().unwrap();
        assert_eq!(shelf.get(AT, 1), Some(8), "the insert should be visible");
        assert_eq!(shelf.remove(AT, SLOTS), 2);
        shelf.end();
    });
}

/// I14: two inserters race with the sealing of a page, and both get a reservation in the same open page.
#[test]
fn two_inserters_meet_one_seal() {
    model("two inserters meet one seal", || {
        let (shelf, beside) = with_leaf();
        let open = shelf.open(AT);
        let inserters = [(); 2].map(|()| spawn(&shelf, |shelf| drop(shelf.open(AT))));
        shelf.close(&open);
        drop(open);
        join(inserters);
        let page = shelf.0.find(AT).expect("the insert should be visible");
        (0..2).for_each(|_| shelf.close(&page));
        drop(page);
        shelf.close(&beside);
        shelf.end();
    });
}

/// I14, I15: two inserts at one position race with a removal. The thread that releases the last slot or
/// reservation unlinks the page.
#[test]
fn loser_is_last_out() {
    model("two inserters and a remover, the loser last out", || {
        let shelf = Shelf::new();
        let insert = |value| {
            move |shelf: &Shelf| {
                if !shelf.insert(AT, 0, value) {
                    shelf.get(AT, 0);
                }
            }
        };
        let one = spawn(&shelf, insert(7));
        let other = spawn(&shelf, insert(8));
        shelf.remove(AT, 1);
        one.join().unwrap();
        other.join().unwrap();
        shelf.remove(AT, 1);
        shelf.end();
    });
}

/// I14: an inserter unlinks a sealed page if the sealing thread stalls. A reader sees the new value or
/// misses.
#[test]
fn sealer_is_stalled() {
    model("sealed page, the sealer stalled", || {
        let (shelf, beside) = with_leaf();
        let sealed = shelf.open(AT);
        assert_eq!(sealed.page.give_back(1), Fate::Sealed);
        let inserts = spawn(&shelf, |shelf| assert!(shelf.insert(AT, 0, 7)));
        let reads = spawn(&shelf, |shelf| assert!(matches!(shelf.get(AT, 0), None | Some(7))));
        shelf.settle(&sealed, Fate::Sealed);
        drop(sealed);
        inserts.join().unwrap();
        reads.join().unwrap();
        assert_eq!(shelf.get(AT, 0), Some(7), "the insert should be visible");
        assert_eq!(shelf.remove(AT, 1), 1);
        shelf.close(&beside);
        shelf.end();
    });
}

/// I9, I13: a page is replaced after a reader has loaded its page word and before it reads the value.
#[test]
fn replaced_under_a_reader() {
    model("page replaced while a reader is in the node", || {
        let (shelf, beside) = with_leaf();
        assert!(shelf.insert(AT, 0, 7));
        let reads = spawn(&shelf, |shelf| assert!(matches!(shelf.get(AT, 0), None | Some(7 | 8))));
        assert_eq!(shelf.remove(AT, 1), 1);
        assert!(shelf.insert(AT, 0, 8), "a reader must not make an insert fail");
        reads.join().unwrap();
        assert_eq!(shelf.remove(AT, 1), 1);
        shelf.close(&beside);
        shelf.end();
    });
}

/// I9: a page is replaced while two readers hold it without reading its values.
#[test]
fn replaced_under_two_readers() {
    model("page replaced while two readers are in the node", || {
        let (shelf, beside) = with_leaf();
        let first = shelf.open(AT);
        let readers = [(); 2].map(|()| spawn(&shelf, |shelf| shelf.look(AT)));
        shelf.close(&first);
        drop(first);
        let second = shelf.open(AT);
        join(readers);
        assert!(shelf.has(AT));
        shelf.close(&second);
        shelf.close(&beside);
        shelf.end();
    });
}

/// I9: readers release a page while it is being unlinked, through either the page word or `refs`.
#[test]
fn counts_become_references() {
    model("counts become references while readers leave", || {
        let (shelf, beside) = with_leaf();
        let page = shelf.open(AT);
        let held = shelf.0.find(AT).unwrap();
        let readers = [(); 2].map(|()| spawn(&shelf, |shelf| shelf.look(AT)));
        shelf.close(&page);
        drop(page);
        drop(held);
        join(readers);
        shelf.close(&beside);
        shelf.end();
    });
}

/// I9: a reader releases a page while it is being unlinked, and every third weak CAS fails spuriously.
#[test]
fn counts_with_spurious_failures() {
    Model::new("counts become references, with spurious failures").at_every_step().check(|| {
        let _spurious = spurious_every(3);
        let (shelf, beside) = with_leaf();
        let page = shelf.open(AT);
        let reads = spawn(&shelf, |shelf| shelf.look(AT));
        shelf.close(&page);
        drop(page);
        assert!(!shelf.has(AT));
        reads.join().unwrap();
        shelf.close(&beside);
        shelf.end();
    });
}

/// The number of readers that took an owned reference, across all executions of the model.
static OWNED: AtomicUsize = AtomicUsize::new(0);

/// I9: a reader finds the reader count at its limit and takes a reference while the page is being unlinked.
#[test]
fn one_reader_too_many() {
    Model::new("a reader takes a reference, since many are counted").at_every_step().check(|| {
        let (shelf, beside) = with_leaf();
        let page = shelf.open(AT);
        let held = [(); 2].map(|()| shelf.0.find(AT).unwrap());
        let reads = spawn(&shelf, |shelf| {
            let found = shelf.0.find(AT);
            if found.is_some_and(|found| !found.is_counted()) {
                OWNED.fetch_add(1, Ordering::Relaxed);
            }
        });
        shelf.close(&page);
        drop(page);
        drop(held);
        reads.join().unwrap();
        shelf.close(&beside);
        shelf.end();
    });
    assert!(OWNED.load(Ordering::Relaxed) > 0, "no reader took an owned reference");
}

/// I15: dropping a non-empty index frees its pages, whichever thread drops it.
#[test]
fn dropped_with_pages() {
    Model::new("drop of an index that still has pages").at_every_step().check(|| {
        let shelf = Shelf::new();
        assert!(shelf.insert(AT, 0, 7));
        let [_, further] = below_each_other();
        let inserts = spawn(&shelf, move |shelf| assert!(shelf.insert(further, 0, 8)));
        let page = shelf.open(BESIDE);
        drop(shelf);
        drop(page);
        inserts.join().unwrap();
    });
}
