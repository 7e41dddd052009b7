//! Loom models of range walks during concurrent changes to the index.

use folio_sync::test_util::{Model, model};

use super::*;
use crate::range::Span;

/// One page in each of the two leaves of region 0 of ledger 1.
const AT: PageKey = key(0);
const BESIDE: PageKey = key(4);

impl Shelf {
    /// Returns the keys of the pages that a walk visits, and asserts that they are strictly ascending.
    fn met(&self, span: Span) -> Vec<PageKey> {
        let mut met = Vec::new();
        self.0.walk(span, |page, _| met.push(page.key));
        assert!(met.is_sorted_by(|one, next| one < next), "page keys must be strictly ascending");
        met
    }

    /// Returns the values in `span`, in order.
    fn seen(&self, span: Span) -> Vec<u32> {
        let mut seen = Vec::new();
        self.0.walk(span, |page, slots| {
            let show = |_, value: &Tracked<u32>| seen.push(*value.get());
            page.page.read(slots & SLOTS, show, &Keeper(self, page), &mut Values::new());
        });
        seen
    }

    /// Removes the values in `span` and returns their number.
    fn clear(&self, span: Span) -> u32 {
        let mut removed = 0;
        self.0.walk(span, |page, slots| removed += self.remove_from(page, slots & SLOTS).count_ones());
        removed
    }
}

/// I12, I17: a range removal whose leaf is reused for another ledger removes nothing from that ledger.
#[test]
fn leaf_reused_under_a_removal() {
    model("leaf re-used under a removal walk", || {
        let shelf = Shelf::new();
        let beside = shelf.open(BESIDE);
        let other = PageKey { ledger: 2, ..BESIDE };
        let beside_other = shelf.open(other);
        assert!(shelf.insert(AT, 0, 7));
        let walks = spawn(&shelf, |shelf| {
            shelf.clear(Span::ledger(1));
        });
        shelf.remove(AT, 1);
        let other = PageKey { ledger: 2, ..AT };
        assert!(shelf.insert(other, 0, 8));
        walks.join().unwrap();
        assert_eq!(shelf.get(AT, 0), None);
        assert_eq!(shelf.remove(other, 1), 1, "the other ledger's value was removed");
        shelf.close(&beside);
        shelf.close(&beside_other);
        shelf.end();
    });
}

/// I11, I12: two range removals race with an insert into a page that is held open. The value is removed once.
#[test]
fn two_walks_and_an_insert() {
    model("two removal walks, insert with an open run", || {
        let shelf = Shelf::new();
        let run = shelf.open(AT);
        let inserts = spawn(&shelf, |shelf| assert!(shelf.insert(AT, 0, 7)));
        let walks = spawn(&shelf, |shelf| {
            shelf.clear(Span::ledger(1));
        });
        shelf.clear(Span::ledger(1));
        inserts.join().unwrap();
        walks.join().unwrap();
        shelf.clear(Span::ledger(1));
        shelf.close(&run);
        shelf.end();
    });
}

/// I11, I17: a walk over two pages that are being cleared sees only inserted values, in order.
#[test]
fn read_against_clear() {
    model("visit against clear, two pages", || {
        let shelf = Shelf::new();
        assert!(shelf.insert(AT, 0, 7));
        assert!(shelf.insert(BESIDE, 0, 8));
        let reads = spawn(&shelf, |shelf| {
            let seen = shelf.seen(Span::ledger(1));
            assert!(matches!(*seen, [] | [7 | 8] | [7, 8]));
        });
        assert_eq!(shelf.clear(Span::ledger(1)), 2);
        reads.join().unwrap();
        shelf.end();
    });
}

/// I17: a full walk visits a page that stays linked, while its sibling page and the leaves of the parent head
/// are unlinked.
#[test]
fn what_stays_is_met() {
    model("a walk meets what stays", || {
        let shelf = Shelf::new();
        let [above, below] = below_each_other();
        let beside = PageKey { number: below.number + 1, ..below };
        let pages = [above, beside, below].map(|key| shelf.open(key));
        let walks = spawn(&shelf, move |shelf| {
            assert!(shelf.met(Span::ALL).contains(&below), "the walk missed a linked page");
        });
        shelf.close(&pages[0]);
        shelf.close(&pages[1]);
        let again = shelf.open(above);
        walks.join().unwrap();
        assert_eq!(shelf.met(Span::ALL), [above, below]);
        shelf.close(&again);
        shelf.close(&pages[2]);
        shelf.end();
    });
}

/// I17: a full walk races with linking the first head and a child head.
#[test]
fn heads_linked_under_a_walk() {
    Model::new("heads linked under a walk").at_every_step().check(|| {
        let shelf = Shelf::new();
        let [above, below] = below_each_other();
        let opens = spawn(&shelf, move |shelf| {
            for key in [above, below] {
                assert!(matches!(shelf.0.link(page(key)), Link::Linked(_)));
            }
        });
        let met = shelf.met(Span::ALL);
        opens.join().unwrap();
        assert!(met.iter().all(|key| [above, below].contains(key)));
        for key in [above, below] {
            shelf.close(&shelf.0.find(key).expect("the page should be linked"));
        }
        shelf.end();
    });
}
