//! Loom models of trimming, and of the ranking's keys.
#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the model")]

use folio_sync::atomic::Ordering;
use folio_sync::test_util::{Model, Tracked, model};
use folio_sync::time::Instant;
use folio_sync::{Arc, thread};

use super::Ranking;
use crate::core::Core;
use crate::entry::Entry;
use crate::index::{Link, Linked, Owned, PageKey};
use crate::page::Reclaimed;

type Page = Owned<Entry<Tracked<()>>>;

/// A cache with a budget of 3, and its first page, which is empty and has `reserved` reservations.
struct Fixture {
    core: Core<Tracked<()>>,
    page: Page,
}

fn key(number: i64) -> PageKey {
    PageKey { ledger: 1, number }
}

impl Fixture {
    fn new(reserved: u32) -> Arc<Self> {
        let core = Core::trimming(3);
        let page = core.open(key(0), reserved);
        Arc::new(Self { core, page })
    }

    fn ranking(&self) -> &Ranking {
        self.core.ranking.as_ref().unwrap()
    }

    /// Charges and inserts an entry of weight 2, in the same order as an inserter.
    fn insert(&self, page: &Page, slot: u32) {
        assert!(self.core.force_charge(2));
        page.page.list_claim(slot).unwrap().fill(Entry::new(Tracked::new(()), 2, 0, Instant::ORIGIN));
    }

    fn put(&self, slot: u32) {
        self.insert(&self.page, slot);
        self.core.trim(self.page.key.position(slot), 0, || 0);
    }

    fn release(&self, page: &Page) {
        self.core.settle(page, page.page.give_back(1));
    }

    fn assert_one_key_per_page(&self, pages: u64) {
        assert_eq!((self.core.pages(), self.ranking().keys.len() as u64), (pages, pages));
    }
}

fn race(
    fixture: &Arc<Fixture>,
    spawned: impl FnOnce(&Fixture) + Send + 'static,
    local: impl FnOnce(&Fixture),
) {
    let other = Arc::clone(fixture);
    let thread = thread::spawn(move || (spawned(&other), other));
    local(fixture);
    thread.join().unwrap();
}

#[test]
fn racing_inserters_end_within_the_budget() {
    model("trim: two inserters", || {
        let fixture = Fixture::new(3);
        // With separate pages, only the weight orders the two inserts.
        let second = fixture.core.open(key(1), 2);
        // This trim has a fixed victim, which keeps the model small.
        let short_trim = move |fixture: &Fixture| {
            fixture.insert(&second, 0);
            fixture.ranking().generations.record(0, 3);
            if fixture.core.weight() > 3 {
                fixture.core.remove(&fixture.page, 0b10, &mut Reclaimed::new());
            }
        };
        race(&fixture, short_trim, |fixture| fixture.put(1));
        assert!(fixture.core.weight() <= 3, "the cache is over budget and no insert is in progress");
        assert_eq!(fixture.core.weight(), 2 * fixture.core.len() as u64);
    });
}

/// Either the resize sees the entry, or the inserter sees the new budget.
#[test]
fn insert_racing_a_resize_ends_within_the_new_budget() {
    model("trim: insert against resize", || {
        let fixture = Fixture::new(2);
        let short_trim = |fixture: &Fixture| {
            fixture.insert(&fixture.page, 0);
            fixture.ranking().generations.record(0, 3);
            if fixture.core.budget.limit() < 2 {
                fixture.core.remove(&fixture.page, 1, &mut Reclaimed::new());
            }
        };
        race(&fixture, short_trim, |fixture| _ = fixture.core.resize(1));
        assert_eq!((fixture.core.weight(), fixture.core.len()), (0, 0));
    });
}

#[test]
fn trimming_races_with_a_removal() {
    model("trim: against a removal", || {
        let fixture = Fixture::new(2);
        fixture.insert(&fixture.page, 0);
        race(
            &fixture,
            |fixture| _ = fixture.core.remove(&fixture.page, 1, &mut Reclaimed::new()),
            |fixture| fixture.put(1),
        );
        assert_eq!((fixture.core.weight(), fixture.page.page.present(u64::MAX)), (2, 0b10));
    });
}

#[test]
fn moving_a_page_races_with_unlinking_it() {
    model("trim: move against unlink", || {
        let fixture = Fixture::new(1);
        // A second key keeps the ranking's own page open.
        let _second_page = fixture.core.open(key(1), 1);
        let moves =
            |fixture: &Fixture| fixture.ranking().move_to_back(&fixture.page, 0, fixture.core.budget.birth());
        race(&fixture, moves, |fixture| fixture.release(&fixture.page));
        fixture.assert_one_key_per_page(1);
    });
}

#[test]
fn counting_an_overflow_page_races_with_unlinking() {
    Model::new("trim: overflow count against unlink").few_executions("the race is on a single word").check(
        || {
            let fixture = Fixture::new(1);
            let counts = |fixture: &Fixture| fixture.ranking().overflowed(&fixture.page);
            race(&fixture, counts, |fixture| fixture.release(&fixture.page));
            assert_eq!(fixture.ranking().overflows.load(Ordering::Relaxed), 0);
        },
    );
}

#[test]
fn racing_creators_leave_one_key() {
    model("trim: two creators of a page", || {
        let fixture = Fixture::new(1);
        let rival = Linked::boxed(key(1), fixture.core.budget.birth(), 1);
        let rank = rival.birth;
        fixture.ranking().add(rank, key(1));
        let other = Arc::clone(&fixture);
        let creator = thread::spawn(move || (other.core.open(key(1), 1), other));
        let lost = match fixture.core.index.link(rival) {
            Link::Linked(_) => false,
            Link::Found(page, _) => {
                let keys = &fixture.ranking().keys;
                assert!(keys.visit(super::position(page.birth), |_| ()), "a linked page needs a key");
                true
            }
        };
        creator.join().unwrap();
        if lost {
            fixture.ranking().remove(rank);
        } else {
            fixture.core.linked();
        }
        fixture.assert_one_key_per_page(2);
    });
}
