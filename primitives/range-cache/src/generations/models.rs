//! Loom models of threads that update the generations at the same time.
#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the model")]

use folio_sync::test_util::Model;
use folio_sync::{Arc, thread};

use super::{Generations, Hand};

/// Runs `update` with the arguments 1 and 2 at once, and then `check`.
fn race(name: &'static str, update: fn(&Generations, u64), check: fn(&Generations)) {
    Model::new(name).at_every_step().few_executions("the race is on a single word").check(move || {
        let generations = Arc::new(Generations::default());
        let other = Arc::clone(&generations);
        let thread = thread::spawn(move || (update(&other, 1), other));
        update(&generations, 2);

        thread.join().unwrap();
        check(&generations);
    });
}

#[test]
fn generation_never_goes_back() {
    let advance = |generations: &Generations, times| (0..times).for_each(|_| generations.advance());
    race("generation never goes back", advance, |generations| assert_eq!(generations.current(), 3));
}

#[test]
fn full_generation_ends_once() {
    let insert = |generations: &Generations, _| generations.advance_if_full(|| 6, 10);
    race("full generation ends once", insert, |generations| assert_eq!(generations.current(), 1));
}

#[test]
fn generation_counts_what_racing_removals_have_taken_from_it() {
    let check =
        |generations: &Generations| assert!(generations.is_full(3, 10) && !generations.is_full(2, 10));
    race("generation counts racing removals", Generations::removed, check);
}

#[test]
fn hand_never_returns_to_an_earlier_generation() {
    let set = |generations: &Generations, generation| generations.set_hand(Hand { generation, rank: 0 });
    race("hand never returns", set, |generations| assert_eq!(generations.hand(2).generation, 2));
}
