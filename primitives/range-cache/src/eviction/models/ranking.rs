//! Loom models of threads that add, move and remove the key of one page.

use folio_sync::atomic::{AtomicBool, Ordering};
use folio_sync::test_util::{Model, model};
use folio_sync::{Arc, thread};

use crate::core::Core;
use crate::entry::Entry;
use crate::index::Owned;
use crate::ranking::Key;
use crate::size::PAGE_SLOTS;

/// A cache with two empty pages.
struct Fixture {
    core: Core<()>,
    page: Owned<Entry<()>>,
    /// Its key keeps the first page of keys linked.
    _second_page: Owned<Entry<()>>,
}

impl Fixture {
    fn new() -> Arc<Self> {
        let core = Core::unlimited();
        let [page, second_page] = [0, 1].map(|number| core.open_page(number));
        Arc::new(Self { core, page, _second_page: second_page })
    }

    /// Makes the next rank the first of a page of keys, so that no earlier page word orders the threads that use it.
    fn skip_ranks(&self) {
        let ranking = &self.core.budget.ranking;
        while !ranking.end().is_multiple_of(PAGE_SLOTS.into()) {
            ranking.new_rank();
        }
    }

    fn key(&self) -> Key {
        Key { cache: self.core.id, page: self.page.key, leaf: None, time: super::LATE }
    }

    fn add_key(&self) {
        self.core.budget.ranking.add(self.key());
    }

    /// Moves the first page, like a thread that has stalled after finding it open.
    fn move_page(&self) {
        self.core.budget.ranking.move_to_back(&self.page, self.key());
    }

    fn unlink_page(&self) {
        self.core.leave(&self.page);
    }

    fn assert_one_key_per_page(&self, pages: u64) {
        assert_eq!((self.core.counts.pages.get(), self.core.budget.ranking.len()), (pages, pages));
    }
}

fn race(fixture: &Arc<Fixture>, spawned: fn(&Fixture), local: fn(&Fixture)) {
    let other = Arc::clone(fixture);
    let thread = thread::spawn(move || (spawned(&other), other));
    local(fixture);
    thread.join().unwrap();
}

#[test]
fn moving_a_page_races_with_unlinking_it() {
    Model::new("ranking: move against unlink").at_every_step().check(|| {
        let fixture = Fixture::new();
        fixture.skip_ranks();
        race(&fixture, Fixture::move_page, Fixture::unlink_page);
        fixture.assert_one_key_per_page(1);
    });
}

/// Moves the first page, and then runs `follow` on another thread, without synchronizing the two.
///
/// `follow` must remove the key that the move has added, and leave `pages` pages.
fn check_after_move(name: &'static str, follow: fn(&Fixture), pages: u64) {
    Model::new(name).few_executions("the second thread starts after the move").check(move || {
        let fixture = Fixture::new();
        fixture.skip_ranks();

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
        fixture.move_page();
        moved.store(true, Ordering::Relaxed);

        let (has_followed, ..) = follower.join().unwrap();
        fixture.assert_one_key_per_page(if has_followed { pages } else { 2 });
    });
}

#[test]
fn moving_a_page_that_has_just_moved_leaves_one_key() {
    let move_again = |fixture: &Fixture| {
        // The new key goes to a leaf of its own.
        (0..PAGE_SLOTS * PAGE_SLOTS).for_each(|_| _ = fixture.core.budget.ranking.new_rank());
        fixture.move_page();
    };
    check_after_move("move after a move", move_again, 2);
}

#[test]
fn unlinking_a_page_that_has_just_moved_leaves_no_key() {
    check_after_move("unlink after a move", Fixture::unlink_page, 1);
}

#[test]
fn keys_that_are_added_at_once_are_both_found() {
    model("ranking: two keys are added", || {
        let fixture = Fixture::new();
        fixture.skip_ranks();
        fixture.add_key();

        race(&fixture, Fixture::add_key, Fixture::add_key);
        let mut found = 0;
        fixture.core.budget.ranking.search(0..u64::from(u32::MAX), |_, _| {
            found += 1;
            None::<()>
        });
        assert_eq!(found, 5);
    });
}
