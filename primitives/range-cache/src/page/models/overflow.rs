//! Loom models of overflow pages: refilling a held slot, and reading and removing across a list.

use folio_sync::Arc;
use folio_sync::test_util::model;

use super::{ALL, TestPage, item, spawn, stepwise};
use crate::page::{Reclaimed, Values};

impl TestPage {
    /// Creates a page with the values 0 and 1, and replaces 0 with 10 in an overflow page.
    fn with_overflow(unused: u32) -> Arc<Self> {
        let owner = Self::new(&[0, 1], unused + 1);
        owner.read_and(1, |_| owner.replace(0, 10));
        assert_eq!(owner.page.list().count(), 2);
        owner
    }

    pub(super) fn list_remove(&self, mask: u64) -> u64 {
        self.page.list_remove(mask, self, &mut Reclaimed::new())
    }

    fn replace(&self, slot: u32, id: u32) {
        assert_eq!(self.list_remove(1 << slot), 1 << slot);
        assert!(self.insert(slot, id), "a reader must not make an insert fail");
    }

    fn list_read(&self) -> Vec<u32> {
        let mut ids = Vec::new();
        self.page.list_read(ALL, |_, value| ids.push(value.get().id), self, &mut Reclaimed::new());
        ids
    }

    /// Asserts that the list holds `ids`, empties it and checks the invariants.
    pub(super) fn list_close(&self, ids: &[u32], unused: u32) {
        assert_eq!(self.list_read(), ids);
        assert_eq!(self.list_remove(ALL).count_ones() as usize, ids.len());
        assert!(self.page.list().all(|page| page.held(ALL) == 0), "a slot is still held");
        self.close(unused);
    }
}

#[test]
fn refill_succeeds_during_a_read() {
    model("overflow: refill succeeds during a read", || {
        let owner = TestPage::new(&[0, 1], 2);
        let writer = spawn(&owner, |owner| {
            owner.replace(0, 10);
            assert!(owner.insert(2, 2));
        });
        let seen = owner.list_read();
        assert!(
            [&[0, 1][..], &[1], &[10, 1], &[10, 1, 2]].contains(&&seen[..]),
            "{seen:?} is not a snapshot"
        );
        writer.join().unwrap();
        owner.list_close(&[10, 1, 2], 0);
    });
}

#[test]
fn second_refill_succeeds_during_a_read_of_the_overflow_page() {
    model("overflow: second refill succeeds during a read of the overflow page", || {
        let owner = TestPage::new(&[0, 1], 2);
        owner.read_and(1, |_| {
            owner.replace(0, 10);
            let writer = spawn(&owner, |owner| owner.replace(0, 20));
            let seen = owner.list_read();
            assert!([&[10, 1][..], &[1], &[20, 1]].contains(&&seen[..]), "{seen:?} is not a snapshot");
            writer.join().unwrap();
        });
        owner.list_close(&[20, 1], 0);
    });
}

#[test]
fn read_is_a_snapshot_of_the_whole_list() {
    model("overflow: snapshot of a list", || {
        let owner = TestPage::with_overflow(2);
        let writer = spawn(&owner, |owner| {
            assert!(owner.insert(2, 2));
            owner.replace(0, 20);
        });
        let seen = owner.list_read();
        let states = [&[10, 1][..], &[10, 1, 2], &[1, 2], &[20, 1, 2]];
        assert!(states.contains(&&seen[..]), "{seen:?} is not a snapshot");
        writer.join().unwrap();
        owner.list_close(&[20, 1, 2], 0);
    });
}

#[test]
fn racing_inserters_share_one_overflow_page() {
    model("overflow: two inserters append a page", || {
        let owner = TestPage::new(&[0, 1], 3);
        owner.read_and(1, |_| {
            assert_eq!(owner.list_remove(0b11), 0b11);
            let batch = spawn(&owner, |owner| {
                let mut values = Values::new();
                values.put(1, item(11));
                values.put(2, item(12));
                assert_eq!(owner.page.list_insert(&mut &mut values, |_| ()).slots, 0b110);
                owner.events().inserted.extend([11, 12]);
                owner.give_back(2);
            });
            assert!(owner.insert(0, 10));
            let seen = owner.list_read();
            assert!(seen == [10] || seen == [10, 11, 12], "{seen:?} shows part of a batch");
            batch.join().unwrap();
        });
        assert_eq!(owner.page.list().count(), 2);
        owner.list_close(&[10, 11, 12], 0);
    });
}

#[test]
fn slot_in_an_overflow_page_is_claimed_until_its_removal() {
    stepwise("overflow: slot in an overflow page is claimed until its removal").check(|| {
        let owner = TestPage::with_overflow(1);
        let remover = spawn(&owner, |owner| owner.list_remove(1));
        let inserted = owner.insert(0, 20);
        assert!(owner.page.list().filter(|page| page.present(1) != 0).count() <= 1, "two values in one slot");
        assert_eq!(remover.join().unwrap(), 1);
        owner.list_close(if inserted { &[20, 1] } else { &[1] }, (!inserted).into());
    });
}

#[test]
fn removal_takes_one_value_per_slot() {
    stepwise("overflow: removal takes one value per slot").check(|| {
        let owner = TestPage::new(&[0, 1], 1);
        let remover = spawn(&owner, |owner| owner.list_remove(1));
        let inserted = std::cell::Cell::new(false);
        owner.read_and(0b10, |_| inserted.set(owner.insert(0, 10)));
        assert_eq!(remover.join().unwrap(), 1);
        owner.list_close(if inserted.get() { &[10, 1] } else { &[1] }, (!inserted.get()).into());
    });
}
