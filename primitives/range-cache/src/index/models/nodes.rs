//! Loom models of leaves and heads that are linked, sealed and reused while other threads traverse them.

use folio_sync::test_util::{Model, model};

use super::*;
use crate::index::node::Closed;
use crate::index::{Entered, enter_or_link, unlink_node};

/// `AT` and `NEIGHBOUR` share the first leaf of region 0 of ledger 1. `BESIDE` is in the region's other leaf.
const AT: PageKey = key(0);
const NEIGHBOUR: PageKey = key(1);
const BESIDE: PageKey = key(4);

/// The counterparts of `AT` and `BESIDE` in another region.
const ELSEWHERE: PageKey = key(8);
const BESIDE_ELSEWHERE: PageKey = key(12);

/// Creates an index with an open page for each key. The pages keep their heads linked until they are closed.
fn with<const N: usize>(keys: [PageKey; N]) -> (Arc<Shelf>, [Owned<Tracked<u32>>; N]) {
    let shelf = Shelf::new();
    let pages = keys.map(|key| shelf.open(key));
    (shelf, pages)
}

/// I13: two inserters link different pages, racing to create their common leaf and head.
#[test]
fn page_leaf_and_head_linked_at_once() {
    Model::new("two inserters link page, leaf and head").at_every_step().check(|| {
        let shelf = Shelf::new();
        let inserts = spawn(&shelf, |shelf| assert!(shelf.insert(AT, 0, 7)));
        let page = shelf.open(NEIGHBOUR);
        inserts.join().unwrap();
        assert_eq!(shelf.get(AT, 0), Some(7), "the insert should be visible");
        assert!(shelf.has(NEIGHBOUR));
        assert_eq!(shelf.audit(), 2);
        assert_eq!(shelf.remove(AT, 1), 1);
        shelf.close(&page);
        shelf.end();
    });
}

/// I13: two inserters race to link the same key, and only one page is linked.
#[test]
fn one_page_linked_at_once() {
    Model::new("two inserters link one page").at_every_step().check(|| {
        let shelf = Shelf::new();
        let opens = spawn(&shelf, |shelf| drop(shelf.open(AT)));
        let page = shelf.open(AT);
        opens.join().unwrap();
        assert_eq!(shelf.audit(), 1);
        (0..2).for_each(|_| shelf.close(&page));
        shelf.end();
    });
}

/// I13: a leaf's last page is unlinked while another page is being linked in that leaf.
#[test]
fn leaf_sealed_under_an_inserter() {
    Model::new("leaf sealed, insert into it").at_every_step().check(|| {
        let (shelf, beside) = with([BESIDE]);
        let page = shelf.open(AT);
        let inserts = spawn(&shelf, |shelf| assert!(shelf.insert(NEIGHBOUR, 0, 7)));
        shelf.close(&page);
        inserts.join().unwrap();
        assert_eq!(shelf.get(NEIGHBOUR, 0), Some(7), "the insert should be visible");
        assert_eq!(shelf.remove(NEIGHBOUR, 1), 1);
        shelf.close_all(beside);
        shelf.end();
    });
}

/// Seals the leaf of `AT` without unlinking it. Returns the leaf, its head's number and its word index.
fn sealed_leaf(shelf: &Shelf) -> (NodeRef, u32, usize) {
    let page = shelf.open(AT);
    let leaf = shelf.0.leaves.get(page.leaf);
    assert_eq!(page.page.give_back(1), Fate::Sealed);
    assert!(page.unlink(&leaf.words[AT.page_at()]));
    let (head, at) = leaf.place();
    (leaf.leave(page.leaf).unwrap(), head, at)
}

/// I13: two inserters race with the sealing thread to unlink a sealed leaf.
#[test]
fn sealed_leaf_two_helpers() {
    model("sealed leaf, two helpers", || {
        let (shelf, beside) = with([BESIDE]);
        let (leaf, head, at) = sealed_leaf(&shelf);
        let helpers = [AT, NEIGHBOUR].map(|key| {
            let fresh = page(key);
            spawn(&shelf, move |shelf| assert!(matches!(shelf.0.link(fresh), Link::Linked(_))))
        });
        shelf.0.unlink_leaf(leaf, head, at);
        join(helpers);
        assert_eq!(shelf.audit(), 3);
        for key in [AT, NEIGHBOUR] {
            shelf.close(&shelf.0.find(key).expect("the page should be linked"));
        }
        shelf.close_all(beside);
        shelf.end();
    });
}

/// I13: after one attempt to enter a sealed leaf, the leaf is unlinked, by that thread or the sealing thread.
#[test]
fn sealed_leaf_met_once() {
    Model::new("sealed leaf met once").at_every_step().check(|| {
        let (shelf, beside) = with([BESIDE]);
        let (leaf, head, at) = sealed_leaf(&shelf);
        let seals = spawn(&shelf, move |shelf| shelf.0.unlink_leaf(leaf, head, at));
        let entered = shelf.0.enter_head(AT);
        assert_eq!(entered.number(), head);
        let word = &shelf.0.heads.get(head).words[at];
        let unlink = |leaf| shelf.0.unlink_leaf(leaf, head, at);
        match enter_or_link(word, &shelf.0.leaves, head, at, (AT.ledger, AT.region()), unlink) {
            None => shelf.0.leave_head(head),
            Some(Entered::Linked(fresh)) => shelf.0.leave_leaf(fresh),
            Some(Entered::Found(_)) => panic!("a sealed leaf was entered"),
        }
        assert_ne!(word.load(Ordering::Relaxed), leaf.0, "the sealed leaf is still linked");
        seals.join().unwrap();
        shelf.close_all(beside);
        shelf.end();
    });
}

/// I13: a reader misses if its leaf is reused for another region during the lookup.
#[test]
fn leaf_reused_under_a_reader() {
    check_leaf_reuse("leaf re-used under a reader", |shelf| shelf.look(AT));
}

/// I13: the same holds for the prefetching lookup that single-entry reads use.
#[test]
fn leaf_reused_under_a_prefetching_reader() {
    check_leaf_reuse("leaf re-used under a prefetching reader", |shelf| {
        let key = shelf.0.find_to_read(AT, 0).map(|page| page.key);
        assert!(key.is_none_or(|key| key == AT), "found a page with the wrong key");
    });
}

fn check_leaf_reuse(name: &'static str, lookup: fn(&Shelf)) {
    Model::new(name).at_every_step().check(move || {
        let (shelf, beside) = with([BESIDE, BESIDE_ELSEWHERE]);
        let page = shelf.open(AT);
        let reads = spawn(&shelf, lookup);
        shelf.close(&page);
        let elsewhere = shelf.open(ELSEWHERE);
        assert_eq!(page.leaf, elsewhere.leaf, "the leaf should be reused");
        reads.join().unwrap();
        shelf.close(&elsewhere);
        shelf.close_all(beside);
        shelf.end();
    });
}

/// I13: a leaf is reused for another region while an inserter is about to enter it.
#[test]
fn leaf_reused_under_an_inserter() {
    model("leaf re-used under an inserter", || {
        let (shelf, beside) = with([BESIDE, BESIDE_ELSEWHERE]);
        let page = shelf.open(AT);
        let inserts = spawn(&shelf, |shelf| drop(shelf.open(NEIGHBOUR)));
        shelf.close(&page);
        let elsewhere = shelf.open(ELSEWHERE);
        inserts.join().unwrap();
        let page = shelf.0.find(NEIGHBOUR).expect("the insert should be visible");
        shelf.close(&page);
        shelf.close(&elsewhere);
        shelf.close_all(beside);
        drop(page);
        shelf.end();
    });
}

/// I13: a thread that sees a newer generation of a leaf also sees that the parent's word has changed, so it
/// cannot retry forever.
#[test]
fn another_use_is_known() {
    Model::new("a node in another use").at_every_step().check(|| {
        let (shelf, beside) = with([BESIDE, BESIDE_ELSEWHERE]);
        let page = shelf.open(AT);
        let leaf = shelf.0.leaves.get(page.leaf);
        let (head, at) = leaf.place();
        let word = &shelf.0.heads.get(head).words[at];
        let node = NodeRef::of(word.load(Ordering::Relaxed)).unwrap();
        let reuses = spawn(&shelf, move |shelf| {
            shelf.close(&page);
            drop(page);
            assert!(matches!(shelf.0.link(self::page(ELSEWHERE)), Link::Linked(_)));
        });
        match leaf.enter(node) {
            Ok(()) => shelf.0.leave_leaf(node),
            Err(Closed::Stale) => assert_ne!(word.load(Ordering::Relaxed), node.0, "stale parent word"),
            Err(Closed::Sealed) => {}
        }
        reuses.join().unwrap();
        shelf.close(&shelf.0.find(ELSEWHERE).expect("the page should be linked"));
        shelf.close_all(beside);
        shelf.end();
    });
}

/// I13: two heads race for the same root word, and the loser is linked below the winner.
#[test]
fn two_heads_one_word() {
    Model::new("two inserters link heads at one word").at_every_step().check(|| {
        let shelf = Shelf::new();
        let [one, other] = below_each_other();
        let opens = spawn(&shelf, move |shelf| drop(shelf.open(one)));
        let page = shelf.open(other);
        opens.join().unwrap();
        assert!(shelf.has(one) && shelf.has(other));
        assert_eq!(shelf.audit(), 2);
        shelf.close(&shelf.0.find(one).unwrap());
        shelf.close(&page);
        shelf.end();
    });
}

/// I13: a head that loses its last leaf stays linked while it has a child head, which remains reachable.
#[test]
fn head_with_another_below_it() {
    Model::new("a head without leaves keeps the one below").at_every_step().check(|| {
        let shelf = Shelf::new();
        let [above, below] = below_each_other();
        let upper = shelf.open(above);
        let lower = shelf.open(below);
        let goes_through = spawn(&shelf, move |shelf| {
            assert!(shelf.has(below), "the lookup missed a linked page");
            let beside = PageKey { number: below.number + 1, ..below };
            assert!(matches!(shelf.0.link(page(beside)), Link::Linked(_)));
        });
        shelf.close(&upper);
        goes_through.join().unwrap();
        assert_eq!(shelf.audit(), 2);
        let beside = PageKey { number: below.number + 1, ..below };
        shelf.close(&shelf.0.find(beside).expect("the page should be linked"));
        shelf.close(&lower);
        shelf.end();
    });
}

/// I13: a parent and a child head lose their last leaves concurrently, and the child's region is linked
/// again.
#[test]
fn two_heads_go_at_once() {
    model("two heads go at once, one comes back", || {
        let shelf = Shelf::new();
        let [above, below] = below_each_other();
        let upper = shelf.open(above);
        let lower = shelf.open(below);
        let closes = spawn(&shelf, move |shelf| shelf.close(&upper));
        shelf.close(&lower);
        drop(lower);
        let page = shelf.open(below);
        closes.join().unwrap();
        assert!(shelf.has(below), "the insert should be visible");
        assert_eq!(shelf.audit(), 1);
        shelf.close(&page);
        shelf.end();
    });
}

/// I13: an inserter whose path crosses a sealed child head races with the sealing thread to unlink it.
#[test]
fn sealed_head_two_helpers() {
    model("sealed head, two helpers", || {
        let [above, below, further] = below_each_other();
        let (shelf, upper) = with([above]);
        let (head, parent, at) = {
            let page = shelf.open(below);
            let leaf = shelf.0.leaves.get(page.leaf);
            assert_eq!(page.page.give_back(1), Fate::Sealed);
            assert!(page.unlink(&leaf.words[below.page_at()]));
            let (head, at) = leaf.place();
            let leaf = leaf.leave(page.leaf).unwrap();
            assert!(unlink_node(&shelf.0.heads.get(head).words[at], leaf));
            Node::put(&shelf.0.leaves, leaf);
            let (parent, at) = shelf.0.heads.get(head).place();
            (shelf.0.heads.get(head).leave(head).unwrap(), parent, at)
        };
        let opens = spawn(&shelf, move |shelf| drop(shelf.open(further)));
        shelf.0.unlink_head(head, parent, at);
        let page = shelf.open(below);
        opens.join().unwrap();
        assert_eq!(shelf.audit(), 3);
        shelf.close(&page);
        shelf.close(&shelf.0.find(further).expect("the insert should be visible"));
        shelf.close(&upper[0]);
        shelf.end();
    });
}

/// I13: during a lookup, both heads on its path are unlinked and then linked in the opposite order.
#[test]
fn heads_reused_under_a_reader() {
    model("heads re-used under a reader on its way down", || {
        let shelf = Shelf::new();
        let [above, below] = below_each_other();
        let upper = shelf.open(above);
        let lower = shelf.open(below);
        let reads = spawn(&shelf, move |shelf| shelf.look(below));
        shelf.close(&lower);
        shelf.close(&upper);
        let upper = shelf.open(below);
        let lower = shelf.open(above);
        reads.join().unwrap();
        assert_eq!(shelf.audit(), 2);
        shelf.close(&upper);
        shelf.close(&lower);
        shelf.end();
    });
}

/// I13: during an insert, a head on its path is unlinked and reused for another region.
#[test]
fn heads_reused_under_an_inserter() {
    model("heads re-used under an inserter on its way down", || {
        let shelf = Shelf::new();
        let [above, below] = below_each_other();
        let upper = shelf.open(above);
        let opens = spawn(&shelf, move |shelf| drop(shelf.open(below)));
        shelf.close(&upper);
        let page = shelf.open(ELSEWHERE);
        opens.join().unwrap();
        assert_eq!(shelf.audit(), 2);
        shelf.close(&page);
        shelf.close(&shelf.0.find(below).expect("the insert should be visible"));
        shelf.end();
    });
}
