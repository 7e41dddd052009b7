//! Loom models of inserts that race with removals, other inserts and resizes in a cache that trims itself.

use folio_sync::test_util::{Model, Tracked, model};
use folio_sync::time::Instant;
use folio_sync::{Arc, thread};

use crate::RangeCache;
use crate::budget::Budget;
use crate::core::Core;
use crate::entry::Entry;
use crate::inserter::Inserter;
use crate::page::Single;
use crate::registration::Registration;

#[test]
fn trimming_races_with_a_removal() {
    model("trim: against a removal", || {
        let cache = RangeCache::with_budget(3).with_weigher(|weight: &Tracked<u64>| *weight.get());
        let mut tail = cache.inserter();
        tail.put((1, 0), Tracked::new(2)).unwrap();

        let other = cache.clone();
        let remover = thread::spawn(move || (other.remove((1, 0)), other));
        tail.put((1, 1), Tracked::new(2)).unwrap();

        remover.join().unwrap();
        assert_eq!((cache.weight(), cache.first()), (2, Some((1, 1))));
    });
}

/// The removal can discharge the entry before its insert has charged it.
#[test]
fn weight_never_underflows_if_an_entry_is_removed_during_its_insert() {
    Model::new("removal during an insert").at_every_step().check(|| {
        let cache = RangeCache::with_budget(10).with_weigher(|weight: &u64| *weight);
        let mut tail = cache.inserter();
        tail.put((1, 0), 1).unwrap();

        let writer = thread::spawn(move || (tail.put((1, 1), 2).unwrap(), tail));
        let is_removed = cache.remove((1, 1));
        assert!(cache.weight() <= 3, "{cache:?}");

        let _tail = writer.join().unwrap();
        assert_eq!(cache.weight(), if is_removed { 1 } else { 3 });
    });
}

/// Either the resize sees the entry, or the insert sees the new budget and does not spare its entry.
///
/// Two racing sweeps have too many schedules, so the resize stops before its own.
#[test]
fn insert_racing_a_resize_to_zero_leaves_nothing() {
    model("insert racing a resize to zero", || {
        let core = Arc::new(Core::new(Arc::new(Budget::private::<u64>(10))));
        let registration = Arc::new(Registration::new(Arc::clone(&core), None));
        let mut tail = Inserter::new(registration, |weight: &u64| *weight);
        // The first entry makes the second an append.
        tail.put((1, 0), 0).unwrap();

        let writer = thread::spawn(move || (tail.put((1, 1), 1).is_ok(), tail));
        core.budget.set_limit(0);
        let sees_entry = core.budget.synchronize(0) != 0 && core.contains((1, 1));

        let _tail = writer.join().unwrap();
        assert!(sees_entry || !core.contains((1, 1)), "neither thread restores the budget");
    });
}

/// An insert spares its own entry, so it can restore the budget only if it sees the other.
///
/// Two racing sweeps have too many schedules, so the inserts stop once they have decided whether to trim.
#[test]
fn one_of_two_large_inserts_must_trim_and_sees_the_other() {
    model("one of two large inserts must trim and sees the other", || {
        let core = Arc::new(Core::new(Arc::new(Budget::private::<()>(10))));

        // With separate pages, only the weight orders the two inserts.
        let [first, second] = [0, 1].map(|number| {
            let core = Arc::clone(&core);
            let [own, other] = [number, 1 - number].map(|number| core.open_page(number));
            core.place_one(&own, 0, (), 0);
            move || {
                assert!(
                    core.continue_page(&own, &mut Single::new(1, Entry::new((), 10, 0, Instant::ORIGIN)))
                );
                let may_need_trim = core.charge_append(core.budget.generations.as_ref().unwrap(), 10);
                let must_trim = may_need_trim && core.weight() > 10 && other.page.present(0b10) != 0;
                (must_trim, core, own, other)
            }
        });

        let first = thread::spawn(first);
        let second = second();
        assert!(second.0 | first.join().unwrap().0, "neither insert can restore the budget");
    });
}
