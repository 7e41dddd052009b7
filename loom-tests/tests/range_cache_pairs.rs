//! Checks each pair of the range cache's operations against a sequential specification, under shuttle.
//!
//! The documentation promises that inserts and reads are atomic within a page, and removals for each
//! position. The specification therefore describes an operation as a list of atomic steps on an ordered map.
//! The results of two concurrent operations, and the entries that they leave, must match some interleaving of
//! their steps.
//!
//! Eviction runs on a third thread, and may remove any entry at any time. `first`, `last` and `is_empty`
//! promise less than atomicity, so they are checked against the states that an interleaving passes through.
#![cfg(shuttle)]
#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use folio_range_cache::{EvictionQueue, RangeCache, Reason};
use folio_sync::test_util::shuttle_check;
use folio_sync::thread;
use folio_sync::time::Instant;

/// The number of random schedules per pair, and of PCT schedules.
const SCHEDULES: usize = 25;

/// The entry IDs that the operations use, by page.
const PAGES: [RangeInclusive<i64>; 2] = [62..=63, 64..=65];

/// The entries of ledger 0 before each test. A value is the term that wrote it.
const INITIAL: [(i64, Term); 2] = [(63, 1), (64, 1)];

const OPERATIONS: [Operation; 17] = [
    Operation::Put(62),
    Operation::Put(64),
    Operation::Append(65),
    Operation::Batch,
    Operation::Get(64),
    Operation::Contains(63),
    Operation::Range,
    Operation::Contiguous,
    Operation::First,
    Operation::Last,
    Operation::IsEmpty,
    Operation::Len,
    Operation::Remove(63),
    Operation::Remove(64),
    Operation::Truncate,
    Operation::Clear,
    Operation::Replace,
];

type Term = u8;
type Entries = BTreeMap<i64, Term>;
type Cache = RangeCache<Term, fn(&Term) -> u64>;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Operation {
    Put(i64),
    /// A put through an inserter.
    Append(i64),
    /// Inserts the entries 64 and 65.
    Batch,
    Get(i64),
    Contains(i64),
    Range,
    /// Reads from entry 63.
    Contiguous,
    First,
    Last,
    IsEmpty,
    Len,
    Remove(i64),
    /// Truncates at entry 63.
    Truncate,
    Clear,
    /// Truncates at entry 63, and then puts entry 64.
    Replace,
}

/// What an operation returned.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Returned {
    /// The entries that it read or inserted.
    entries: Entries,
    /// The number of entries that it removed or counted.
    count: u64,
    /// The entry IDs at which an insert was busy.
    busy: BTreeSet<i64>,
}

/// The results of two operations, and the entries that remain.
type Outcome = ([Returned; 2], Entries);

impl Operation {
    /// Runs the operation on the cache, inserting values of `term`.
    fn run(self, cache: &Cache, term: Term) -> Returned {
        let mut returned = Returned::default();
        let mut record_insert = |entry, rejection| match rejection {
            None => _ = returned.entries.insert(entry, term),
            Some(Reason::Busy) => _ = returned.busy.insert(entry),
            Some(reason) => assert_eq!(reason, Reason::Occupied),
        };
        let put = |entry| cache.put((0, entry), term).err().map(|error| error.reason);

        match self {
            Self::Put(entry) => record_insert(entry, put(entry)),
            Self::Append(entry) => {
                record_insert(entry, cache.inserter().put((0, entry), term).err().map(|error| error.reason));
            }
            Self::Batch => {
                let batch = [64, 65].map(|entry| ((0, entry), term, 0));
                let rejected = cache.inserter().insert_batch(batch, Instant::ORIGIN);
                for entry in [64, 65] {
                    let error = rejected.iter().find(|error| error.position.1 == entry);
                    record_insert(entry, error.map(|error| error.reason));
                }
            }
            Self::Replace => {
                let removed = cache.truncate((0, 63)).entries;
                record_insert(64, put(64));
                returned.count = removed;
            }
            Self::Get(entry) => returned.entries.extend(cache.get((0, entry)).map(|term| (entry, term))),
            Self::Contains(entry) => returned.count = cache.contains((0, entry)).into(),
            Self::Range => returned.entries = entries_of(cache),
            Self::Contiguous => returned.entries = (63..).zip(cache.contiguous((0, 63), 9)).collect(),
            Self::First => returned.entries.extend(cache.first().map(|(_, entry)| (entry, 0))),
            Self::Last => returned.entries.extend(cache.last().map(|(_, entry)| (entry, 0))),
            Self::IsEmpty => returned.count = cache.is_empty().into(),
            Self::Len => returned.count = cache.len() as u64,
            Self::Remove(entry) => returned.count = cache.remove((0, entry)).into(),
            Self::Truncate => returned.count = cache.truncate((0, 63)).entries,
            Self::Clear => returned.count = cache.clear().entries,
        }
        returned
    }

    /// Returns the atomic steps that specify the operation.
    fn steps(self) -> Vec<Step> {
        let truncation = (63..=65).map(Step::Remove);
        match self {
            Self::Put(entry) | Self::Append(entry) => vec![Step::Insert(entry..=entry)],
            Self::Batch => vec![Step::Insert(64..=65)],
            Self::Get(entry) => vec![Step::Read(entry..=entry)],
            Self::Contains(entry) => vec![Step::Count(entry..=entry)],
            Self::Range => PAGES.map(Step::Read).into(),
            Self::Contiguous => vec![Step::Read(63..=63), Step::Continue],
            Self::Len => PAGES.map(Step::Count).into(),
            Self::First | Self::Last | Self::IsEmpty => vec![],
            Self::Remove(entry) => vec![Step::Remove(entry)],
            Self::Truncate => truncation.collect(),
            Self::Clear => (62..=65).map(Step::Remove).collect(),
            Self::Replace => truncation.chain([Step::Insert(64..=64)]).collect(),
        }
    }

    fn truncates(self) -> bool {
        matches!(self, Self::Truncate | Self::Replace)
    }

    /// Returns `true` if the operation inserts or removes `entry`.
    fn writes(self, entry: i64) -> bool {
        self.steps().iter().any(|step| match step {
            Step::Insert(ids) => ids.contains(&entry),
            Step::Remove(id) => *id == entry,
            _ => false,
        })
    }
}

fn entries_of(cache: &Cache) -> Entries {
    cache.range(..).into_iter().map(|((_, entry), term)| (entry, term)).collect()
}

#[derive(Clone, Debug)]
enum Step {
    Insert(RangeInclusive<i64>),
    Read(RangeInclusive<i64>),
    Count(RangeInclusive<i64>),
    Remove(i64),
    /// Continues a contiguous read in the second page.
    Continue,
}

/// A point in an interleaving of two operations.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct State {
    entries: Entries,
    next_step: [usize; 2],
    returned: [Returned; 2],
    /// The entry IDs that have been cached at some time.
    ever_cached: BTreeSet<i64>,
    /// The entry IDs that have been cached all the time.
    always_cached: BTreeSet<i64>,
}

struct Specification {
    pair: [Operation; 2],
    evicts: bool,
}

/// Returns the term of the values that one side of a pair inserts.
fn term_of(side: usize) -> Term {
    [2, 3][side]
}

impl Specification {
    /// Returns the outcomes of all interleavings.
    fn outcomes(&self) -> BTreeSet<Outcome> {
        let entries = Entries::from(INITIAL);
        let ids: BTreeSet<_> = entries.keys().copied().collect();
        let mut unexplored = vec![State {
            entries,
            next_step: [0; 2],
            returned: Default::default(),
            ever_cached: ids.clone(),
            always_cached: ids,
        }];
        let steps = self.pair.map(Operation::steps);
        let mut explored = BTreeSet::new();
        let mut outcomes = BTreeSet::new();

        while let Some(mut state) = unexplored.pop() {
            state.ever_cached.extend(state.entries.keys());
            state.always_cached.retain(|entry| state.entries.contains_key(entry));
            if !explored.insert(state.clone()) {
                continue;
            }

            for side in 0..2 {
                if let Some(step) = steps[side].get(state.next_step[side]) {
                    unexplored.extend(self.apply(state.clone(), side, step));
                }
            }
            for entry in state.entries.keys().filter(|_| self.evicts) {
                let mut evicted = state.clone();
                evicted.entries.remove(entry);
                unexplored.push(evicted);
            }

            if state.next_step == [steps[0].len(), steps[1].len()] {
                for left in self.results(&state, 0) {
                    for right in self.results(&state, 1) {
                        outcomes.insert(([left.clone(), right], state.entries.clone()));
                    }
                }
            }
        }
        outcomes
    }

    /// Returns the states that can follow if `side` takes `step`.
    fn apply(&self, mut state: State, side: usize, step: &Step) -> Vec<State> {
        state.next_step[side] += 1;
        let rival = self.pair[1 - side];
        let before = state.clone();
        let State { entries, returned, .. } = &mut state;
        let returned = &mut returned[side];

        match step {
            Step::Insert(ids) => return self.insert(before, side, ids.clone()),
            Step::Read(ids) => returned.entries.extend(entries.range(ids.clone())),
            Step::Count(ids) => returned.count += entries.range(ids.clone()).count() as u64,
            Step::Remove(entry) => returned.count += u64::from(entries.remove(entry).is_some()),
            Step::Continue if returned.entries.is_empty() => {}
            Step::Continue => {
                let run = (64..).map_while(|entry| Some((entry, *entries.get(&entry)?)));
                returned.entries.extend(run);

                if rival.truncates() {
                    let joins_terms = returned.entries.values().any(|term| *term != 1);
                    return if joins_terms { vec![before] } else { vec![before, state] };
                }
            }
        }
        vec![state]
    }

    /// Returns the states that can follow if `side` inserts `ids`.
    fn insert(&self, state: State, side: usize, ids: RangeInclusive<i64>) -> Vec<State> {
        let mut states = vec![state];
        for entry in ids {
            let mut busy = Vec::new();
            for state in &mut states {
                // Only another insert or removal at the same position makes an insert busy.
                if self.evicts || self.pair[1 - side].writes(entry) {
                    let mut rejected = state.clone();
                    rejected.returned[side].busy.insert(entry);
                    busy.push(rejected);
                }
                if *state.entries.entry(entry).or_insert(term_of(side)) == term_of(side) {
                    state.returned[side].entries.insert(entry, term_of(side));
                }
            }
            states.extend(busy);
        }
        states
    }

    /// Returns what `side` may have returned in an interleaving that ends in `state`.
    fn results(&self, state: &State, side: usize) -> Vec<Returned> {
        let stable = &state.always_cached;
        let is_edge = |entry: i64| match self.pair[side] {
            Operation::First => stable.range(..entry).next().is_none(),
            _ => stable.range(entry + 1..).next().is_none(),
        };

        let mut results = Vec::new();
        match self.pair[side] {
            Operation::First | Operation::Last => {
                for entry in state.ever_cached.iter().copied().filter(|entry| is_edge(*entry)) {
                    results.push(Returned { entries: [(entry, 0)].into(), ..Returned::default() });
                }
                if stable.is_empty() {
                    results.push(Returned::default());
                }
            }
            Operation::IsEmpty => {
                results.push(Returned::default());
                if stable.is_empty() {
                    results.push(Returned { count: 1, ..Returned::default() });
                }
            }
            _ => results.push(state.returned[side].clone()),
        }
        results
    }
}

/// Where a cache's budget comes from.
#[derive(Clone, Copy, Debug)]
enum Kind {
    OwnBudget,
    Queue,
}

/// Runs `pair` concurrently, beside eviction if `evicts` is set.
fn run(pair: [Operation; 2], kind: Kind, evicts: bool) -> Outcome {
    let queue = EvictionQueue::default();
    let cache = match kind {
        Kind::OwnBudget => RangeCache::with_budget(100),
        Kind::Queue => RangeCache::new(&queue),
    };
    let cache: Cache = cache.with_weigher(|_| 1);
    for (entry, term) in INITIAL {
        cache.put((0, entry), term).unwrap();
    }

    let operations = [0, 1].map(|side| {
        let cache = cache.clone();
        thread::spawn(move || pair[side].run(&cache, term_of(side)))
    });
    if evicts {
        match kind {
            Kind::OwnBudget => cache.set_budget(1).unwrap(),
            Kind::Queue => queue.evict_weight(2, Instant::ORIGIN).unwrap(),
        };
    }
    let returned = operations.map(|thread| thread.join().unwrap());

    let entries = entries_of(&cache);
    assert_eq!((cache.weight(), cache.retired_weight()), (entries.len() as u64, 0));
    assert!(cache.weight() <= cache.budget(), "{pair:?} left {entries:?} in a budget of 1");
    cache.clear();
    assert_eq!((cache.weight(), cache.pages(), queue.charged_weight()), (0, 0, 0));
    (returned, entries)
}

fn check_all_pairs(kind: Kind, evicts: bool) {
    for (index, left) in OPERATIONS.into_iter().enumerate() {
        for right in OPERATIONS.into_iter().skip(index) {
            let pair = [left, right];
            let allowed = Specification { pair, evicts }.outcomes();
            shuttle_check(&format!("{pair:?}, {kind:?}"), SCHEDULES, move || {
                let outcome = run(pair, kind, evicts);
                assert!(allowed.contains(&outcome), "{pair:?} must not end in {outcome:?}");
            });
        }
    }
}

#[test]
fn pairs_match_the_specification_in_a_cache_with_its_own_budget() {
    check_all_pairs(Kind::OwnBudget, false);
}

#[test]
fn pairs_match_the_specification_in_a_cache_of_a_queue() {
    check_all_pairs(Kind::Queue, false);
}

#[test]
fn pairs_match_the_specification_beside_a_resize() {
    check_all_pairs(Kind::OwnBudget, true);
}

#[test]
fn pairs_match_the_specification_beside_an_eviction_pass() {
    check_all_pairs(Kind::Queue, true);
}
