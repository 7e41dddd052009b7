//! Loom models of appends that race with each other, with other inserts, with reads and with removals.

use std::ops::Range;

use folio_sync::Arc;
use folio_sync::test_util::model;

use super::{ALL, TestPage, item, spawn, stepwise};
use crate::page::{Single, Values};

impl TestPage {
    /// Creates an empty, appendable page with one reservation, which keeps it open.
    fn appendable() -> Arc<Self> {
        Self::new(&[], 1)
    }

    /// Appends a value. Returns `false` if that is not possible.
    fn append(&self, slot: u32, id: u32) -> bool {
        let is_appended = self.page.append(&mut Single::new(slot, item(id)));
        if is_appended {
            self.events().inserted.push(id);
        }
        is_appended
    }

    /// Appends a run of values, whose IDs are their slots. Returns `false` if that is not possible.
    fn append_run(&self, slots: Range<u32>) -> bool {
        let mut values = Values::new();
        slots.clone().for_each(|slot| values.put(slot, item(slot)));

        let is_appended = self.page.append(&mut &mut values);
        if is_appended {
            self.events().inserted.extend(slots);
        }
        is_appended
    }
}

#[test]
fn append_and_insert_race_for_one_slot() {
    stepwise("append and insert race for one slot").check(|| {
        let owner = TestPage::appendable();
        let appender = spawn(&owner, |owner| [owner.append(0, 0), owner.append(1, 1)]);
        let inserted = owner.reserve_and_insert(0, 10);

        let expected: &[u32] = match (appender.join().unwrap(), inserted) {
            ([true, true], false) => &[0, 1],
            ([true, false], false) => &[0],
            ([false, false], true) => &[10],
            other => panic!("exactly one thread must get the first slot: {other:?}"),
        };
        owner.list_close(expected, 1);
    });
}

/// A thread that closes the page must find exactly the slots of an unpublished run claimed.
#[test]
fn run_and_insert_race_for_the_slots_around_its_start() {
    stepwise("run and insert race for the slots around its start").check(|| {
        let owner = TestPage::appendable();
        let appender = spawn(&owner, |owner| owner.append_run(1..3));
        assert!(owner.reserve_and_insert(0, 10), "the slot before the run is free");
        let inserted = owner.reserve_and_insert(1, 11);

        assert_ne!(appender.join().unwrap(), inserted, "exactly one thread must get the slot");
        owner.list_close(if inserted { &[10, 11] } else { &[10, 1, 2] }, 1);
    });
}

#[test]
fn run_is_read_and_removed_whole_or_not_at_all() {
    stepwise("run is read and removed whole or not at all").check(|| {
        let owner = TestPage::appendable();
        let reader = spawn(&owner, |owner| {
            assert!(matches!(*owner.read(ALL), [] | [0, 1]));
            assert!(matches!(owner.remove(ALL), 0 | 0b11));
        });
        assert!(owner.append_run(0..2));
        reader.join().unwrap();
        owner.close(1);
    });
}

#[test]
fn racing_appends_lose_no_value() {
    stepwise("racing appends lose no value").check(|| {
        let owner = TestPage::appendable();
        let other = spawn(&owner, |owner| assert!(owner.append(0, 0) || owner.reserve_and_insert(0, 0)));
        assert!(owner.append(1, 1) || owner.reserve_and_insert(1, 1));
        other.join().unwrap();
        owner.list_close(&[0, 1], 1);
    });
}

#[test]
fn append_republishes_the_value_of_another_thread() {
    stepwise("append republishes the value of another thread").check(|| {
        let owner = TestPage::appendable();
        let second = spawn(&owner, |owner| {
            if owner.append(1, 1) {
                assert!(matches!(*owner.read(ALL), [1] | [0, 1]));
            }
        });
        owner.append(0, 0);
        second.join().unwrap();
    });
}

#[test]
fn read_is_a_snapshot_of_appends_and_removals() {
    stepwise("read is a snapshot of appends and removals").check(|| {
        let owner = TestPage::appendable();
        assert!(owner.append(0, 0));
        let writer = spawn(&owner, |owner| {
            assert!(owner.append(1, 1));
            assert_eq!(owner.list_remove(0b01), 0b01);
        });

        let mut seen = Vec::new();
        owner.page.list_collect_run(0, 2, |_| true, |value| value.get().id, &mut seen, &*owner);
        assert!(matches!(*seen, [] | [0] | [0, 1]), "{seen:?} is not a run");
        assert_ne!(owner.page.present(ALL), 0, "the page is never empty");
        writer.join().unwrap();
        owner.list_close(&[1], 1);
    });
}

#[test]
fn appended_slot_is_removed_once_and_can_be_refilled() {
    stepwise("appended slot is removed once and can be refilled").check(|| {
        let owner = TestPage::appendable();
        let remover = spawn(&owner, |owner| owner.list_remove(1));
        assert!(owner.append(0, 0));
        assert_eq!(owner.list_remove(1) + remover.join().unwrap(), 1);

        assert!(!owner.append(0, 10), "only the first value of a slot is appended");
        assert!(owner.reserve_and_insert(0, 10));
        owner.list_close(&[10], 1);
    });
}

#[test]
fn append_racing_a_seal_keeps_the_page_open_or_fails() {
    stepwise("append racing a seal").check(|| {
        let owner = TestPage::appendable();
        let appender = spawn(&owner, |owner| owner.append(0, 0));
        owner.give_back(1);
        assert_ne!(appender.join().unwrap(), owner.page.is_sealed());
    });
}

/// The insert may find the page closed by the appender, and must still see both appends.
#[test]
fn insert_into_a_closed_page_does_not_overwrite_an_append() {
    model("insert into a closed page does not overwrite an append", || {
        let owner = TestPage::appendable();
        let inserter = spawn(&owner, |owner| owner.reserve_and_insert(0, 10));
        let appended = owner.append(0, 0);
        owner.append(1, 1);
        assert!(owner.reserve_and_insert(2, 2));
        assert_ne!(inserter.join().unwrap(), appended, "exactly one thread must get the first slot");
        owner.close(1);
    });
}

#[test]
fn appended_value_is_moved_out_before_its_slot_is_refilled() {
    stepwise("appended value is moved out before its slot is refilled").check(|| {
        let owner = TestPage::appendable();
        assert!(owner.append(0, 0));
        let inserter = spawn(&owner, |owner| owner.reserve_and_insert(0, 10));
        assert_eq!(owner.remove(1), 1);
        owner.list_close(if inserter.join().unwrap() { &[10] } else { &[] }, 1);
    });
}

/// A removal and a refill restore `present`, so a stalled remover's compare-and-set wins the new value.
#[test]
fn stalled_remover_acquires_the_value_that_refilled_its_slot() {
    stepwise("stalled remover acquires the value that refilled its slot").check(|| {
        let owner = TestPage::appendable();
        assert!(owner.append(0, 0));
        let replacer = spawn(&owner, |owner| {
            owner.remove(1);
            owner.reserve_and_insert(0, 10);
        });
        owner.remove(1);
        replacer.join().unwrap();
        owner.close(1);
    });
}
