//! Loom models of inserts that race with other inserts and with resizes to exceed the budget.
//!
//! Two racing sweeps have too many schedules, so one insert stalls after it has decided whether to trim.

use folio_sync::test_util::{Model, model};
use folio_sync::{Arc, thread};

use super::key;
use crate::cache::Registration;
use crate::core::Core;
use crate::inserter::Inserter;
use crate::put::Inserted;
use crate::range::Position;
use crate::weigh::SelfWeigher;

/// The second slot of the second page.
const RACED: Position = (1, 5);

/// The smallest budget at which `put` takes credit for entries of weight 1.
const BUDGET: u64 = 256;

/// The weight of an entry that its page's credit pays for.
const ON_CREDIT: u64 = 1;

/// The weight of an entry that is charged by its own insert.
const CHARGED: u64 = 10;

/// Races an insert of `weight` at `RACED` with `rival`, and asserts that the cache ends within its budget.
///
/// The cache starts with one such entry in an older page, and one directly before `RACED`. The insert trims last,
/// if it has decided to.
fn check(name: &'static str, weight: u64, rival: fn(&Core<()>)) {
    model(name, move || {
        let core = Arc::new(Core::trimming(BUDGET));
        // Pages that stay linked keep the model small.
        let _pages = [0, 1].map(|number| core.open(key(number), 1));
        core.put((1, 0), (), weight, 0).unwrap();
        core.put((1, 4), (), weight, 0).unwrap();

        let other = Arc::clone(&core);
        let writer = thread::spawn(move || (other.insert(RACED, (), weight, 0).unwrap(), other));
        rival(&core);
        if let (Inserted::MustTrim, _) = writer.join().unwrap() {
            core.trim(RACED, 0, 0);
        }
        assert!(!core.is_over_budget(), "the cache is over budget and no insert is in progress");
    });
}

/// Either the resize sees the entry, or the inserter sees the new budget.
#[test]
fn insert_racing_a_resize_ends_within_the_new_budget() {
    check("insert racing a resize", CHARGED, |core| _ = core.resize(2 * CHARGED));
}

#[test]
fn insert_on_credit_racing_a_resize_ends_within_the_new_budget() {
    check("insert on credit racing a resize", ON_CREDIT, |core| _ = core.resize(2 * ON_CREDIT));
}

/// An insert spares its own entry, so it can restore the budget only if it sees the other.
#[test]
fn one_of_two_large_inserts_must_trim_and_sees_the_other() {
    model("one of two large inserts must trim and sees the other", || {
        let core = Arc::new(Core::trimming(BUDGET));
        core.put((1, 0), (), 0, 0).unwrap();
        core.put((1, 4), (), 0, 0).unwrap();

        // With separate pages, only the weight orders the two inserts.
        let [first, second] = [0, 1].map(|number| {
            let core = Arc::clone(&core);
            let other = core.open(key(1 - number), 1);
            move || {
                let inserted = core.insert(key(number).position(1), (), BUDGET, 0).unwrap();
                matches!(inserted, Inserted::MustTrim) && other.page.present(0b10) != 0
            }
        });
        let first = thread::spawn(first);
        assert!(second() | first.join().unwrap(), "neither insert can restore the budget");
    });
}

/// Races an insert of `weight` at `RACED` with the steps of a resize that precede its sweep.
///
/// The new budget holds only the entry before `RACED`, so one of the two threads must find the excess.
fn check_decision(name: &'static str, weight: u64) {
    model(name, move || {
        let core = Arc::new(Core::trimming(BUDGET));
        core.put((1, 4), (), weight, 0).unwrap();

        let other = Arc::clone(&core);
        let writer = thread::spawn(move || (other.insert(RACED, (), weight, 0).unwrap(), other));
        core.budget.set_budget(weight);
        let sees_entry = core.must_trim() && core.index.find(key(1)).unwrap().page.present(0b10) != 0;

        let (inserted, _other) = writer.join().unwrap();
        assert!(sees_entry || matches!(inserted, Inserted::MustTrim), "neither thread restores the budget");
    });
}

#[test]
fn resize_sees_a_charged_entry_or_its_insert_must_trim() {
    check_decision("resize sees a charged entry or its insert must trim", CHARGED);
}

#[test]
fn resize_sees_an_entry_on_credit_or_its_insert_must_trim() {
    check_decision("resize sees an entry on credit or its insert must trim", ON_CREDIT);
}

/// Other puts can spend the credit while its granter stalls, so a trim cannot leave the page to the granter.
#[test]
fn trim_finds_the_page_of_credit_that_was_charged_earlier() {
    Model::new("trim finds the page of credit").few_executions("the race is on a single word").check(|| {
        let core = Arc::new(Core::<()>::trimming(BUDGET));
        let other = Arc::clone(&core);
        let trimmer = thread::spawn(move || {
            assert!(other.force_charge(BUDGET));
            if other.is_over_budget() {
                assert!(other.must_trim());
                assert!(other.index.find(key(0)).is_some(), "the trim misses the page");
            }
            other
        });
        core.grant_credit(&core.open(key(0), 1), 1);
        trimmer.join().unwrap();
    });
}

/// An append on credit does not check the budget, so credit must be granted before the inserter's last check.
#[test]
fn inserter_keeps_no_credit_above_a_racing_resize() {
    model("inserter keeps no credit above a racing resize", || {
        let core = Arc::new(Core::trimming(32));
        let mut tail = Inserter::new(Arc::new(Registration::new(Arc::clone(&core), None)), SelfWeigher);

        // The first entry earns the inserter a credit of 2, which the second takes.
        tail.put((1, 0), "-".repeat(32)).unwrap();
        assert!(core.remove_at((1, 0)));
        let page = core.index.find(key(0)).unwrap();
        let writer = thread::spawn(move || (tail.put((1, 1), "a".to_owned()).unwrap(), tail));

        // These are the steps of a resize that has nothing to evict. A whole resize has too many schedules.
        core.budget.set_budget(2);
        core.synchronize();
        core.revoke_credit(&page);

        let ((), mut tail) = writer.join().unwrap();
        tail.put((1, 2), "b".to_owned()).unwrap();
        tail.put((1, 3), "c".to_owned()).unwrap();
        assert_eq!(core.weight(), 2, "the cache must obey its new budget");
    });
}
