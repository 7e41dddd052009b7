//! Loom models of the page protocol: racing inserts and removals, reclamation and sealing.
#![allow(clippy::disallowed_types, reason = "std types hide test bookkeeping from loom")]
#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the model")]

use std::sync::{Mutex as Unseen, MutexGuard};

use folio_sync::atomic::{AtomicU32, Ordering};
use folio_sync::test_util::{Model, Tracked, model};
use folio_sync::thread::JoinHandle;
use folio_sync::{Arc, thread};

use super::{Fate, Owner, Page, SLOTS, Values};
use crate::bits::Bits;

mod overflow;

/// All slots of a page.
const ALL: u64 = (1 << SLOTS) - 1;

/// A test value with an ID (`name`) and an atomic word that readers can write.
struct Card {
    name: u32,
    word: AtomicU32,
}

type Value = Tracked<Card>;

/// A record of the inserts into a page and of its `Owner` callbacks.
#[derive(Default)]
struct Told {
    inserted: Vec<u32>,
    retiring: Vec<u32>,
    /// The `(name, word)` of each value that was moved out, in order.
    released: Vec<(u32, u32)>,
    /// The names of the released values that had been retired first.
    retired: Vec<u32>,
    seals: u32,
}

/// A page and its owner.
struct Shelf {
    page: Box<Page<Value>>,
    /// Uses a `std` mutex, which loom does not track. A loom mutex would add synchronization and hide races.
    told: Unseen<Told>,
}

impl Owner<Value> for Shelf {
    fn retiring<'a>(&self, values: impl Iterator<Item = &'a Value>)
    where
        Value: 'a,
    {
        let names: Vec<u32> = values.map(|value| value.get().name).collect();
        self.told().retiring.extend(names);
    }

    fn released(&self, values: &Values<Value>, retired: bool, fate: Fate) {
        // Relaxed: any reader that wrote the word has unpinned the page.
        let cards = values.iter().map(|value| (value.get().name, value.get().word.load(Ordering::Relaxed)));
        let cards: Vec<(u32, u32)> = cards.collect();
        let mut told = self.told();
        for (name, _) in &cards {
            assert_eq!(
                retired,
                told.retiring.contains(name),
                "value {name}: `retired` must match an earlier `retiring` callback"
            );
        }
        if retired {
            told.retired.extend(cards.iter().map(|(name, _)| name));
        }
        told.released.extend(cards);
        drop(told);
        self.settle(fate);
    }
}

impl Shelf {
    /// Creates a page with the values `names` in its first slots, and `unused` extra reservations.
    fn new(names: &[u32], unused: u32) -> Arc<Self> {
        Self::create(names, unused, false)
    }

    fn create(names: &[u32], unused: u32, refillable: bool) -> Arc<Self> {
        let page = Page::allocate(u32::try_from(names.len()).unwrap() + unused, refillable);
        let shelf = Self { page, told: Unseen::default() };
        for (slot, &name) in (0..).zip(names) {
            assert!(shelf.insert(slot, name));
        }
        Arc::new(shelf)
    }

    fn told(&self) -> MutexGuard<'_, Told> {
        self.told.lock().unwrap()
    }

    fn settle(&self, fate: Fate) {
        if fate == Fate::Sealed {
            self.told().seals += 1;
        }
    }

    fn give_back(&self, count: u32) {
        self.settle(self.page.give_back(count));
    }

    /// Inserts a value using the caller's reservation. Returns `false`, without using it, if the slot is
    /// claimed.
    fn insert(&self, slot: u32, name: u32) -> bool {
        let done = self.page.insert(slot, card(name)).is_ok();
        if done {
            self.told().inserted.push(name);
        }
        done
    }

    /// Takes a reservation and inserts a value, releasing the reservation on failure. Returns `true` on
    /// success.
    fn reserve_and_insert(&self, slot: u32, name: u32) -> bool {
        if self.page.reserve(1).is_err() {
            return false;
        }
        let done = self.insert(slot, name);
        if !done {
            self.give_back(1);
        }
        done
    }

    /// Reads the slots in `mask` and returns the names of their values.
    fn read(&self, mask: u64) -> Vec<u32> {
        self.read_and(mask, |_| ())
    }

    fn read_and(&self, mask: u64, visit: impl Fn(&Card)) -> Vec<u32> {
        let mut names = Vec::new();
        let seen = self.page.read(
            mask,
            |slot, value| {
                let card = value.get();
                assert!(mask >> slot & 1 == 1, "visited a slot outside the mask");
                visit(card);
                names.push(card.name);
            },
            self,
            &mut Values::new(),
        );
        assert_eq!(seen.count_ones() as usize, names.len());
        names
    }

    fn remove(&self, mask: u64) -> u64 {
        let won = self.page.remove(mask, self, &mut Values::new());
        assert_eq!(won & !mask, 0, "removed a slot outside the mask");
        won
    }

    /// Checks the page's invariants, releases `unused` reservations, removes all values and checks again.
    ///
    /// All other threads must have been joined.
    fn close(&self, unused: u32) {
        let left = self.check(unused);
        self.give_back(unused);
        assert_eq!(self.remove(ALL), left);
        assert_eq!(self.check(0), 0);
        let told = self.told();
        assert_eq!(told.seals, 1, "the page must be sealed exactly once");
        assert_eq!(sorted(&told.inserted), sorted_names(&told.released), "each value must be released once");
    }

    /// Checks the invariants of a quiescent page, and returns the mask of its present slots.
    fn check(&self, unused: u32) -> u64 {
        let page = &self.page;
        // Relaxed: all other threads have been joined.
        let present = page.present.load(Ordering::Relaxed);
        assert_eq!(page.pins.load(Ordering::Relaxed), 0, "the page is still pinned");
        assert_eq!(page.retired.load(Ordering::Relaxed), 0, "retired slots remain");
        assert_eq!(page.held.load(Ordering::Relaxed), 0, "held slots remain");
        assert_eq!(page.claimed.load(Ordering::Relaxed), present, "an empty slot is still claimed");
        assert_eq!(
            page.is_sealed(),
            present == 0 && unused == 0,
            "the page must be sealed exactly when it has no values or reservations"
        );
        let told = self.told();
        assert_eq!(told.inserted.len() - told.released.len(), present.count_ones() as usize);
        assert_eq!(sorted(&told.retiring), sorted(&told.retired), "retired values must be released");
        present
    }

    fn released(&self) -> Vec<(u32, u32)> {
        self.told().released.clone()
    }
}

fn card(name: u32) -> Value {
    Tracked::new(Card { name, word: AtomicU32::new(0) })
}

fn sorted(names: &[u32]) -> Vec<u32> {
    let mut names = names.to_vec();
    names.sort_unstable();
    names
}

fn sorted_names(cards: &[(u32, u32)]) -> Vec<u32> {
    sorted(&cards.iter().map(|(name, _)| *name).collect::<Vec<_>>())
}

fn spawn<R: Send + 'static>(
    shelf: &Arc<Shelf>,
    body: impl FnOnce(&Shelf) -> R + Send + 'static,
) -> JoinHandle<R> {
    let shelf = Arc::clone(shelf);
    thread::spawn(move || body(&shelf))
}

/// Returns a model that can preempt at every step, because readers and removers load words that others write.
fn stepwise(name: &'static str) -> Model {
    Model::new(name).at_every_step()
}

/// I14: an insert races with emptying a full page. It succeeds, or finds the slot claimed or the page sealed.
#[test]
fn insert_against_the_seal_of_a_full_page() {
    stepwise("page: insert against seal, all slots claimed").check(|| {
        let shelf = Shelf::new(&[0, 1, 2, 3], 0);
        let remover = spawn(&shelf, |shelf| shelf.remove(ALL));
        shelf.reserve_and_insert(0, 4);
        assert_eq!(remover.join().unwrap() & !1, ALL & !1);
        shelf.close(0);
    });
}

/// I14: two reservations race with sealing. On a sealed page both fail, although the first one stays counted.
#[test]
fn two_reservers_meet_one_seal() {
    stepwise("page: two reservers meet one seal").check(|| {
        let shelf = Shelf::new(&[0], 0);
        let others = [1, 2].map(|slot| spawn(&shelf, move |shelf| shelf.reserve_and_insert(slot, slot)));
        assert_eq!(shelf.remove(1), 1);
        for other in others {
            other.join().unwrap();
        }
        shelf.close(0);
    });
}

/// I14: releasing unused reservations races with removing the last value. Exactly one thread seals the page.
#[test]
fn run_given_back_against_a_removal() {
    stepwise("page: run given back against removal").check(|| {
        let shelf = Shelf::new(&[0], 2);
        let inserter = spawn(&shelf, |shelf| shelf.give_back(2));
        assert_eq!(shelf.remove(1), 1);
        inserter.join().unwrap();
        shelf.close(0);
    });
}

/// A reader sees an atomic snapshot of values that are inserted in sequence.
#[test]
fn reader_against_two_inserts() {
    stepwise("page: reader against two inserts").check(|| {
        let shelf = Shelf::new(&[0], 2);
        let inserter = spawn(&shelf, |shelf| assert!(shelf.insert(1, 1) && shelf.insert(2, 2)));
        let seen = shelf.read(ALL);
        assert!([&[0][..], &[0, 1], &[0, 1, 2]].contains(&&seen[..]), "{seen:?} is not an atomic snapshot");
        inserter.join().unwrap();
        shelf.close(0);
    });
}

/// A reader sees all of a batch or none of it.
#[test]
fn reader_against_insert_all() {
    Model::new("page: reader against insert_all")
        .at_every_step()
        .few_executions("one insert, one read")
        .check(|| {
            let shelf = Shelf::new(&[], 2);
            let inserter = spawn(&shelf, |shelf| {
                let mut values = Values::new();
                values.put(0, card(0));
                values.put(1, card(1));
                assert_eq!(shelf.page.insert_all(&mut values), 0b11);
                shelf.told().inserted.extend([0, 1]);
            });
            let seen = shelf.read(ALL);
            assert!(seen.is_empty() || seen == [0, 1], "{seen:?} is part of a batch");
            inserter.join().unwrap();
            shelf.close(0);
        });
}

/// A thread that sees a value present also sees all writes that preceded its insert.
#[test]
fn presence_comes_after_the_insert() {
    stepwise("page: presence").few_executions("only one load races with one insert").check(|| {
        let shelf = Shelf::new(&[], 1);
        let note = Arc::new(Unseen::new(None));
        let inserter = spawn(&shelf, {
            let note = Arc::clone(&note);
            move |shelf| {
                *note.lock().unwrap() = Some(Tracked::new(5));
                assert!(shelf.insert(0, 0));
            }
        });
        if shelf.page.present(ALL) != 0 {
            assert_eq!(note.lock().unwrap().as_ref().map(Tracked::get), Some(&5));
        }
        inserter.join().unwrap();
        shelf.close(0);
    });
}

/// I11: an inserter and a remover synchronize through the slot alone.
#[test]
fn remover_against_an_insert() {
    stepwise("page: remover against insert").check(|| {
        let shelf = Shelf::new(&[0], 1);
        let inserter = spawn(&shelf, |shelf| assert!(shelf.insert(1, 1)));
        assert_eq!(shelf.remove(ALL) & 1, 1);
        inserter.join().unwrap();
        shelf.close(0);
    });
}

/// I10: when a batch and a single insert compete for a slot, exactly one of them fills it.
#[test]
fn insert_all_against_an_inserter_at_one_of_its_slots() {
    stepwise("page: insert_all against an inserter").check(|| {
        let shelf = Shelf::new(&[], 3);
        shelf.page.reserve(1).unwrap();
        let inserter = spawn(&shelf, |shelf| {
            let done = shelf.insert(1, 10);
            if !done {
                shelf.give_back(1);
            }
            done
        });
        let reader = spawn(&shelf, |shelf| shelf.read(ALL));
        let mut values = Values::new();
        (0..3).for_each(|slot| values.put(slot, card(slot)));
        let won = shelf.page.insert_all(&mut values);
        shelf.told().inserted.extend(Bits(won));
        shelf.give_back(3 - won.count_ones());
        assert_eq!(values.mask(), 0b111 & !won, "rejected values must stay in the buffer");
        drop(values);
        assert_eq!(won, if inserter.join().unwrap() { 0b101 } else { 0b111 });
        let seen = reader.join().unwrap();
        assert_eq!(seen.contains(&0), seen.contains(&2), "a batch must become visible atomically");
        shelf.close(0);
    });
}

/// I9, I11: a slot is not reused while a reader delays its reclamation, and the adjacent slot stays claimed.
#[test]
fn reinsert_while_the_old_value_is_read() {
    stepwise("page: re-insert while the old value is read").check(|| {
        let shelf = Shelf::new(&[0, 1], 0);
        let other = spawn(&shelf, |shelf| {
            assert_eq!(shelf.remove(1), 1);
            let done = shelf.reserve_and_insert(0, 10);
            assert!(!shelf.reserve_and_insert(1, 11), "inserted into an occupied slot");
            done
        });
        let seen = shelf.read(ALL);
        assert!([&[0, 1][..], &[1], &[10, 1]].contains(&&seen[..]), "{seen:?} is not an atomic snapshot");
        let done = other.join().unwrap();
        assert_eq!(shelf.read(ALL), if done { vec![10, 1] } else { vec![1] });
        shelf.close(0);
    });
}

/// One of two inserts succeeds if the second starts after the slot has been reclaimed.
#[test]
fn insert_at_a_retired_slot_does_not_block_a_later_insert() {
    stepwise("page: two inserts around a reclamation").check(|| {
        let shelf = Shelf::new(&[0], 2);
        let early = std::cell::Cell::new(None);
        shelf.read_and(1, |_| {
            assert_eq!(shelf.remove(1), 1);
            early.set(Some(spawn(&shelf, |shelf| shelf.insert(0, 10))));
        });
        let inserted = shelf.insert(0, 11);
        assert_ne!(inserted, early.take().unwrap().join().unwrap(), "exactly one insert must succeed");
        shelf.close(1);
    });
}

/// I18: a reader's write reaches the value that it saw, before that value is moved out, despite a concurrent
/// removal and reinsert.
#[test]
fn word_of_an_occupied_slot_against_removal_and_reinsert() {
    stepwise("page: word of an occupied slot").check(|| {
        let shelf = Shelf::new(&[0], 1);
        let remover = spawn(&shelf, |shelf| assert_eq!(shelf.remove(1) & !1, 0));
        let other = spawn(&shelf, |shelf| shelf.reserve_and_insert(0, 10));
        // Relaxed: the word publishes no other memory.
        let seen = shelf.read_and(1, |card| card.word.store(7, Ordering::Relaxed));
        remover.join().unwrap();
        other.join().unwrap();
        shelf.close(1);
        for (name, word) in shelf.released() {
            assert_eq!(word, if seen.contains(&name) { 7 } else { 0 }, "{name}");
        }
    });
}

/// I9, I11: a removal races with a read. The value is moved out only after the reader has finished.
#[test]
fn get_against_remove() {
    stepwise("page: get against remove").check(|| {
        let shelf = Shelf::new(&[0], 0);
        let remover = spawn(&shelf, |shelf| assert_eq!(shelf.remove(1), 1));
        shelf.read(1);
        remover.join().unwrap();
        shelf.close(0);
    });
}

/// I11: two threads each remove one slot while a third reads both.
#[test]
fn two_removers_of_different_slots_with_a_reader() {
    model("page: two removers, different slots, reader", || {
        let shelf = Shelf::new(&[0, 1], 0);
        let removers = [1, 2].map(|mask| spawn(&shelf, move |shelf| assert_eq!(shelf.remove(mask), mask)));
        shelf.read(ALL);
        for remover in removers {
            remover.join().unwrap();
        }
        shelf.close(0);
    });
}

/// I11: two threads remove overlapping slots during a read. Each value is removed by exactly one of them.
#[test]
fn two_removers_of_the_same_slots_with_a_reader() {
    model("page: two removers, same slots, reader", || {
        let shelf = Shelf::new(&[0, 1], 0);
        let removers = [0b11, 0b10].map(|mask| spawn(&shelf, move |shelf| shelf.remove(mask)));
        shelf.read(ALL);
        let won = removers.map(|remover| remover.join().unwrap());
        assert_eq!((won[0] & won[1], won[0] | won[1]), (0, 0b11), "each value must be removed once");
        shelf.close(0);
    });
}

/// Dropping a page drops its values.
#[test]
fn dropped_page_drops_its_values() {
    Model::new("page: dropped").few_executions("single-threaded leak check").check(|| {
        drop(Shelf::new(&[0, 1], 1));
    });
}

/// Pins the page, starts `threads`, unpins concurrently with them, and joins them.
fn last_out(shelf: &Arc<Shelf>, threads: impl FnOnce() -> [JoinHandle<()>; 2]) {
    let mut removed = Values::new();
    let inside = shelf.page.enter(&**shelf, &mut removed);
    let threads = threads();
    drop(inside);
    drop(removed);
    for thread in threads {
        thread.join().unwrap();
    }
}

/// I11: the last unpin races with a new reader and with one removal of both slots.
#[test]
fn last_out_against_a_remover_of_both_slots_with_a_reader() {
    stepwise("page: last out, remover of both slots, reader").check(|| {
        let shelf = Shelf::new(&[0, 1], 0);
        last_out(&shelf, || {
            [
                spawn(&shelf, |shelf| assert_eq!(shelf.remove(ALL), 0b11)),
                spawn(&shelf, |shelf| assert!(shelf.read(ALL).len() != 1)),
            ]
        });
        shelf.close(0);
    });
}

/// I11: the last unpin races with a new reader and with two successive removals.
#[test]
fn last_out_against_a_remover_of_one_slot_after_the_other_with_a_reader() {
    model("page: last out, remover of one slot after the other, reader", || {
        let shelf = Shelf::new(&[0, 1], 0);
        last_out(&shelf, || {
            [
                spawn(&shelf, |shelf| assert_eq!((shelf.remove(0b01), shelf.remove(0b10)), (0b01, 0b10))),
                spawn(&shelf, |shelf| drop(shelf.read(0b10))),
            ]
        });
        shelf.close(0);
    });
}

/// I11: reclamation needs its second pin check. Between the first check and the swap of `retired`, a new
/// reader sees the second value, and a remover retires it.
#[test]
fn last_out_of_a_retired_value_against_a_remover_of_another_with_a_reader() {
    stepwise("page: last out, one value retired, remover of the other, reader").check(|| {
        let shelf = Shelf::new(&[0, 1], 0);
        last_out(&shelf, || {
            assert_eq!(shelf.remove(0b01), 0b01);
            [
                spawn(&shelf, |shelf| assert_eq!(shelf.remove(0b10), 0b10)),
                spawn(&shelf, |shelf| drop(shelf.read(0b10))),
            ]
        });
        shelf.close(0);
    });
}

/// I11: reclamation restores the `retired` bits if a new reader has pinned the page, and no value is leaked.
#[test]
fn putting_back_against_the_last_one_out() {
    stepwise("page: put-back against last out").check(|| {
        let shelf = Shelf::new(&[0, 1], 0);
        last_out(&shelf, || {
            assert_eq!(shelf.remove(1), 1);
            [spawn(&shelf, |shelf| drop(shelf.read(ALL))), spawn(&shelf, |shelf| drop(shelf.read(ALL)))]
        });
        shelf.close(0);
    });
}
