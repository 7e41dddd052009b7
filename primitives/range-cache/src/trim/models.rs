//! Loom models of trimming, and of the ranking's keys.
#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the model")]

use folio_sync::atomic::{AtomicBool, Ordering};
use folio_sync::test_util::{Model, Tracked, model};
use folio_sync::{Arc, thread};

use super::Ranking;
use crate::core::Core;
use crate::entry::Entry;
use crate::index::{Owned, PageKey};
use crate::page::Reclaimed;
use crate::size::PAGE_SLOTS;

mod budget;
mod runs;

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

    /// Inserts an entry of weight 2 into the first page.
    fn put(&self, slot: u32) {
        self.core.put(self.page.key.position(slot), Tracked::new(()), 2, 0).unwrap();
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
fn trimming_races_with_a_removal() {
    model("trim: against a removal", || {
        let fixture = Fixture::new(2);
        fixture.put(0);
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
    Model::new("trim: move against unlink").at_every_step().check(|| {
        let fixture = Fixture::new(1);
        // A second key keeps the ranking's own page open.
        let _second_page = fixture.core.open(key(1), 1);
        // The new key needs a page of its own, so that no page word orders the two threads.
        let moves = |fixture: &Fixture| fixture.ranking().move_to_back(&fixture.page, 0, PAGE_SLOTS.into());
        race(&fixture, moves, |fixture| fixture.release(&fixture.page));
        fixture.assert_one_key_per_page(1);
    });
}

/// Moves the first page, and then runs `follow` on another thread, without synchronizing the two.
///
/// `follow` must remove the key that the move has added, and leave `pages` pages.
fn check_after_move(name: &'static str, follow: fn(&Fixture), pages: u64) {
    Model::new(name).few_executions("the second thread starts after the move").check(move || {
        let fixture = Fixture::new(1);
        // Each of the page's ranks is in a different page of keys, so that no page word orders the threads.
        let _second_page = fixture.core.open(key(1), 1);
        while fixture.core.budget.births() < u64::from(2 * PAGE_SLOTS) {
            fixture.core.budget.birth();
        }
        let _third_page = fixture.core.open(key(2), 1);

        // Relaxed (both): the flag only skips the schedules in which the page has not moved.
        let moved = Arc::new(AtomicBool::new(false));
        let other = Arc::clone(&fixture);
        let flag = Arc::clone(&moved);
        let follower = thread::spawn(move || {
            let has_moved = flag.load(Ordering::Relaxed);
            if has_moved {
                follow(&other);
            }
            (has_moved, other, flag)
        });
        fixture.ranking().move_to_back(&fixture.page, 0, PAGE_SLOTS.into());
        moved.store(true, Ordering::Relaxed);

        let (has_followed, ..) = follower.join().unwrap();
        fixture.assert_one_key_per_page(if has_followed { pages } else { 3 });
    });
}

#[test]
fn renewing_a_page_that_has_just_moved_leaves_one_key() {
    check_after_move("renewal after a move", |fixture| fixture.core.renew(&fixture.page), 3);
}

#[test]
fn unlinking_a_page_that_has_just_moved_leaves_no_key() {
    check_after_move("unlink after a move", |fixture| fixture.release(&fixture.page), 2);
}

#[test]
fn racing_creators_leave_one_key() {
    model("trim: two creators of a page", || {
        let fixture = Fixture::new(1);
        let create = |fixture: &Fixture| {
            let page = fixture.core.open(key(1), 1);
            let keys = &fixture.ranking().keys;
            assert!(keys.visit(super::position(page.birth), |_| ()), "a linked page needs a key");
        };
        race(&fixture, |fixture| drop(fixture.core.open(key(1), 1)), create);
        fixture.assert_one_key_per_page(2);
    });
}
