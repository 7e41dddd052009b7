//! Loom models of sweeps that rely on the summary of a page, and of the first trim of a filling cache.

use folio_sync::test_util::{Model, model};
use folio_sync::time::Instant;
use folio_sync::{Arc, thread};

use super::key;
use crate::core::Core;
use crate::entry::Entry;
use crate::index::Owned;
use crate::page::Values;
use crate::trim::sweep::{Goal, Trim};

/// Publishes entries of `weights` from the slot `first`, as one step of a batch. The caller has charged them.
fn place(core: &Core<()>, page: &Owned<Entry<()>>, first: u32, weights: &[u64]) {
    let mut entries = Values::new();
    for (slot, weight) in (first..).zip(weights) {
        entries.put(slot, Entry::new((), *weight, 0, Instant::ORIGIN));
    }
    core.place_all(page, &mut entries, weights.iter().sum(), Instant::ORIGIN, &mut Vec::new());
}

/// Races a sweep for an excess of 2 with a run of two entries of weight 2, which starts at `first`.
///
/// The page starts with a run of weight 1 in `earlier`, so its old summary is within the excess.
fn check_sweep(name: &'static str, earlier: u32, first: u32) {
    model(name, move || {
        let core = Arc::new(Core::trimming(3));
        let page = core.open(key(0), 1);
        assert!(core.force_charge(5));
        place(&core, &page, earlier, &[1]);

        let other = Arc::clone(&core);
        let sweeper = thread::spawn(move || {
            let evicted = Trim::run(&other, Goal { spared: None, slack: 0, quota: u64::MAX });
            assert!(evicted.weight <= 3, "the sweep has evicted a whole page for a part of its weight");
            other
        });
        place(&core, &page, first, &[2, 2]);
        sweeper.join().unwrap();
    });
}

#[test]
fn sweep_counts_a_racing_run_or_leaves_it() {
    check_sweep("sweep counts a racing run or leaves it", 0, 1);
}

#[test]
fn sweep_counts_a_racing_run_that_is_not_appended() {
    check_sweep("sweep counts a racing run that is not appended", 2, 0);
}

#[test]
fn first_trim_revokes_the_credit_that_an_inserter_is_spending() {
    Model::new("first trim revokes credit that is being spent")
        .few_executions("the race is on a single word")
        .check(|| {
            let core = Arc::new(Core::trimming(4));
            let [_first, second] = [0, 1].map(|number| core.open(key(number), 1));
            core.put((1, 0), (), 1, 0).unwrap();
            assert_eq!(core.grant_credit(&second, 3), 3);

            let spender = thread::spawn(move || (second.page.spend_credit(1), second));
            assert!(core.force_charge(2) && core.must_trim());
            core.trim((1, 1), 0, 1);

            let (has_spent, second) = spender.join().unwrap();
            assert_eq!((core.len(), core.weight()), (1, 3 + u64::from(has_spent)));
            assert_eq!(core.grant_credit(&second, 1), 0, "an almost full cache grants no credit");
        });
}
