//! Property tests that compare the cache with a `BTreeMap`, and eviction with a FIFO queue.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound::{self, Excluded, Included, Unbounded};

use crate::common::{Fixture, Value, at, evicted, options, rejection, removed};
use folio_range_cache::{Inserter, Position, Reason};
use proptest::prelude::*;

/// The number of long-lived inserters. The index `INSERTERS` stands for a temporary one.
const INSERTERS: usize = 3;

type Bounds = (Bound<Position>, Bound<Position>);

#[derive(Clone, Debug)]
enum Step {
    Insert { by: usize, position: Position, weight: u64, expected: u32 },
    Batch { by: usize, positions: Vec<Position>, expected: u32 },
    Get(Position),
    Range(Bounds),
    Visit(Bounds),
    Remove(Bounds),
    RemoveLedger(i64),
    Clear,
    MarkRead(Position),
    MarkRange(Bounds),
    Leave(usize),
    EvictBefore(u64),
    EvictWeight(u64),
}

fn position() -> impl Strategy<Value = Position> {
    let ledger = prop_oneof![8 => 0..3_i64, 1 => Just(-1_i64), 1 => Just(i64::MIN), 1 => Just(i64::MAX)];
    let entry = prop_oneof![
        20 => 0..200_i64,
        4 => -70..70_i64,
        1 => 4_000..4_200_i64,
        1 => 131_000..131_100_i64,
        1 => prop::sample::select(vec![i64::MIN, i64::MIN + 63, i64::MIN + 64, i64::MAX - 63, i64::MAX]),
        1 => any::<i64>(),
    ];
    (ledger, entry)
}

fn bound() -> impl Strategy<Value = Bound<Position>> {
    prop_oneof![4 => position().prop_map(Included), 4 => position().prop_map(Excluded), 1 => Just(Unbounded)]
}

fn bounds() -> impl Strategy<Value = Bounds> {
    let near = (position(), 0..150_i64, 0..4_u8).prop_map(|((ledger, entry), len, kind)| {
        let end = (ledger, entry.saturating_add(len));
        match kind {
            0 => (Included((ledger, entry)), Excluded(end)),
            1 => (Included((ledger, entry)), Included(end)),
            2 => (Excluded((ledger, entry)), Excluded(end)),
            _ => (Excluded((ledger, entry)), Included(end)),
        }
    });
    prop_oneof![3 => near, 2 => (bound(), bound())]
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let by = 0..=INSERTERS;
    let runs = (position(), 1..140_i64).prop_map(|((ledger, first), len)| {
        (first..first.saturating_add(len)).map(|entry| (ledger, entry)).collect()
    });
    let step = prop_oneof![
        30 => (by.clone(), position(), 0..9_u64, 0..3_u32)
            .prop_map(|(by, position, weight, expected)| Step::Insert { by, position, weight, expected }),
        6 => (by, prop_oneof![runs, prop::collection::vec(position(), 0..40)], 0..3_u32)
            .prop_map(|(by, positions, expected)| Step::Batch { by, positions, expected }),
        10 => position().prop_map(Step::Get),
        6 => bounds().prop_map(Step::Range),
        6 => bounds().prop_map(Step::Visit),
        10 => bounds().prop_map(Step::Remove),
        2 => (-1..3_i64).prop_map(Step::RemoveLedger),
        1 => Just(Step::Clear),
        4 => position().prop_map(Step::MarkRead),
        3 => bounds().prop_map(Step::MarkRange),
        4 => (0..INSERTERS).prop_map(Step::Leave),
        2 => (0..60_u64).prop_map(Step::EvictBefore),
        3 => (1..300_u64).prop_map(Step::EvictWeight),
    ];
    prop::collection::vec(step, 0..80)
}

/// Returns whether `BTreeMap::range` accepts the bounds. It panics on an inverted range.
fn is_valid_range((start, end): Bounds) -> bool {
    match (start, end) {
        (Unbounded, _) | (_, Unbounded) => true,
        (Excluded(start), Excluded(end)) => start < end,
        (Included(start) | Excluded(start), Included(end) | Excluded(end)) => start <= end,
    }
}

#[derive(Clone, Debug)]
struct Cached {
    id: usize,
    weight: u64,
    expected: i32,
    time: u64,
}

/// The cache under test, and the map that models it.
struct Harness {
    fixture: Fixture,
    inserters: Vec<Inserter<Value>>,
    map: BTreeMap<Position, Cached>,
    now: u64,
}

impl Harness {
    fn new() -> Self {
        let fixture = Fixture::with(options(0, false), 80 * 140);
        let inserters = (0..INSERTERS).map(|_| fixture.cache.inserter()).collect();
        Self { fixture, inserters, map: BTreeMap::new(), now: 1 }
    }

    /// Returns the model's entries in a range.
    fn within(&self, bounds: Bounds) -> Vec<(Position, Cached)> {
        if !is_valid_range(bounds) {
            return Vec::new();
        }
        self.map.range(bounds).map(|(position, cached)| (*position, cached.clone())).collect()
    }

    /// Applies an insert to the model, and returns whether the cache must accept it.
    fn insert(&mut self, position: Position, id: usize, weight: u64, expected: u32) -> bool {
        let (expected, time) = (expected.cast_signed(), self.now);
        if let Some(cached) = self.map.get_mut(&position) {
            cached.expected = expected;
            return false;
        }
        self.map.insert(position, Cached { id, weight, expected, time });
        true
    }

    /// Removes a range from the model, and returns the entries and weight that the cache must report.
    fn remove(&mut self, bounds: Bounds) -> (u64, u64) {
        let dropped = self.within(bounds);
        for (position, _) in &dropped {
            self.map.remove(position);
        }
        (dropped.len() as u64, dropped.iter().map(|(_, cached)| cached.weight).sum())
    }

    /// Removes the entries that the cache has evicted from the model, and returns them.
    fn take_evicted(&mut self) -> Vec<Cached> {
        let mut dropped = Vec::new();
        self.map.retain(|position, cached| {
            let stays = self.fixture.cache.contains(*position);
            dropped.extend((!stays).then(|| cached.clone()));
            stays
        });
        dropped
    }

    fn step(&mut self, step: Step) {
        self.now += 1;
        let now = at(self.now);
        match step {
            Step::Insert { by, position, weight, expected } => {
                let value = self.fixture.value(position, weight);
                let accepted = self.insert(position, value.id, weight, expected);
                let result = match self.inserters.get_mut(by) {
                    Some(inserter) => inserter.insert(position, value, expected, now),
                    None => self.fixture.cache.insert(position, value, expected, now),
                };
                assert_eq!(rejection(result), (!accepted).then_some(Reason::Occupied));
            }
            Step::Batch { by, positions, expected } => {
                let values: Vec<_> = positions
                    .iter()
                    .map(|&position| (position, self.fixture.value(position, 1), expected))
                    .collect();
                let mut occupied: Vec<_> = values
                    .iter()
                    .filter(|(position, value, _)| !self.insert(*position, value.id, 1, expected))
                    .map(|(position, value, _)| (*position, value.id))
                    .collect();
                let result = match self.inserters.get_mut(by) {
                    Some(inserter) => inserter.insert_batch(values, now),
                    None => self.fixture.cache.inserter().insert_batch(values, now),
                };
                assert!(result.iter().all(|error| error.reason == Reason::Occupied));
                let mut reported: Vec<_> =
                    result.iter().map(|error| (error.position, error.value.id)).collect();
                occupied.sort_unstable();
                reported.sort_unstable();
                assert_eq!(reported, occupied);
            }
            Step::Get(position) => {
                let cached = self.map.get(&position);
                assert_eq!(
                    self.fixture.cache.get(position).map(|value| value.id),
                    cached.map(|cached| cached.id)
                );
                assert_eq!(self.fixture.cache.contains(position), cached.is_some());
                assert_eq!(self.fixture.cache.expected_reads(position), cached.map(|cached| cached.expected));
            }
            Step::Range(bounds) => {
                let found: Vec<_> = self
                    .fixture
                    .cache
                    .range(bounds)
                    .iter()
                    .map(|(position, value)| (*position, value.id))
                    .collect();
                let modelled: Vec<_> =
                    self.within(bounds).iter().map(|(position, cached)| (*position, cached.id)).collect();
                assert_eq!(found, modelled);
            }
            Step::Visit(bounds) => {
                let mut found = Vec::new();
                self.fixture
                    .cache
                    .for_each_in_range(bounds, |position, value| found.push((position, value.id)));
                let modelled: Vec<_> =
                    self.within(bounds).iter().map(|(position, cached)| (*position, cached.id)).collect();
                assert_eq!(found, modelled);
            }
            Step::Remove(bounds) => {
                assert_eq!(removed(self.fixture.cache.remove_range(bounds)), self.remove(bounds));
            }
            Step::RemoveLedger(ledger) => {
                let all = (Included((ledger, i64::MIN)), Included((ledger, i64::MAX)));
                assert_eq!(removed(self.fixture.cache.remove_ledger(ledger)), self.remove(all));
            }
            Step::Clear => {
                assert_eq!(removed(self.fixture.cache.clear()), self.remove((Unbounded, Unbounded)));
            }
            Step::MarkRead(position) => {
                let cached = self.map.get_mut(&position);
                assert_eq!(self.fixture.cache.mark_read(position), cached.is_some());
                if let Some(cached) = cached {
                    cached.expected -= 1;
                }
            }
            Step::MarkRange(bounds) => {
                let modelled = self.within(bounds);
                assert_eq!(self.fixture.cache.mark_range_read(bounds), modelled.len() as u64);
                for (position, _) in modelled {
                    self.map.get_mut(&position).unwrap().expected -= 1;
                }
            }
            Step::Leave(inserter) => self.inserters[inserter].leave(),
            Step::EvictBefore(age) => self.evict_before(self.now.saturating_sub(age)),
            Step::EvictWeight(weight) => self.evict_weight(weight),
        }
        self.check();
    }

    /// Checks that only expired entries are evicted, and that the cache is emptied if all have expired.
    fn evict_before(&mut self, before: u64) {
        let reported = evicted(self.fixture.queue.evict_before(at(before), at(self.now)).unwrap());
        let expired = self.map.values().filter(|cached| cached.time < before).count();
        let (all, dropped) = (self.map.len(), self.take_evicted());
        assert_eq!(reported, (dropped.len() as u64, dropped.iter().map(|cached| cached.weight).sum()));
        assert!(dropped.iter().all(|cached| cached.time < before), "{dropped:?} before {before}");
        assert!(expired < all || self.map.is_empty(), "{} of {all} stay", self.map.len());
    }

    /// Checks that eviction reaches the target or empties the cache, and stops once it reaches the target.
    fn evict_weight(&mut self, weight: u64) {
        let reported = evicted(self.fixture.queue.evict_weight(weight, at(self.now)).unwrap());
        let dropped = self.take_evicted();
        let freed = dropped.iter().map(|cached| cached.weight).sum();
        assert_eq!(reported, (dropped.len() as u64, freed));
        assert!(freed >= weight || self.map.is_empty(), "evicted only {freed} of {weight}");
        let heaviest = dropped.iter().map(|cached| cached.weight).max().unwrap_or(0);
        assert!(freed - heaviest < weight, "evicted {freed} for a target of {weight}");
    }

    /// Checks that the counters match the model, apart from the pages that inserters hold.
    fn check(&self) {
        let cache = &self.fixture.cache;
        let weight: u64 = self.map.values().map(|cached| cached.weight).sum();
        assert_eq!(
            (cache.len(), cache.is_empty(), cache.retired_weight()),
            (self.map.len(), self.map.is_empty(), 0)
        );
        assert_eq!(cache.weight(), weight);
        assert_eq!(cache.weight(), self.fixture.queue.charged_weight());
        let mut pages: Vec<_> = self.map.keys().map(|(ledger, entry)| (ledger, entry >> 6)).collect();
        pages.dedup();
        assert!((pages.len()..=pages.len() + INSERTERS).contains(&usize::try_from(cache.pages()).unwrap()));
        assert!((pages.len() as u64..=cache.pages()).contains(&(self.fixture.queue.keys() as u64)));
        let needed: u64 =
            self.map.values().filter(|cached| cached.expected > 0).map(|cached| cached.weight).sum();
        assert_eq!(cache.expected_weight(), needed);
    }

    fn end(mut self) {
        self.inserters.clear();
        let ids: Vec<_> = self.fixture.cache.range(..).iter().map(|(_, value)| value.id).collect();
        assert!(ids.iter().eq(self.map.values().map(|cached| &cached.id)));
        self.fixture.clear_and_check();
    }
}

/// An entry of the model queue.
#[derive(Clone, Debug)]
struct Queued {
    entry: i64,
    weight: u64,
    expected: i32,
    accessed: bool,
    requeues: u32,
    time: u64,
}

#[derive(Clone, Debug)]
enum QueueStep {
    Insert { weight: u64, expected: u32 },
    Get(prop::sample::Index),
    MarkRead(prop::sample::Index),
    Remove(prop::sample::Index),
    EvictBefore { age: u64 },
    EvictWeight(u64),
}

fn queue_steps() -> impl Strategy<Value = Vec<QueueStep>> {
    let step = prop_oneof![
        10 => (1..50_u64, 0..3_u32).prop_map(|(weight, expected)| QueueStep::Insert { weight, expected }),
        3 => any::<prop::sample::Index>().prop_map(QueueStep::Get),
        3 => any::<prop::sample::Index>().prop_map(QueueStep::MarkRead),
        1 => any::<prop::sample::Index>().prop_map(QueueStep::Remove),
        3 => (0..12_u64).prop_map(|age| QueueStep::EvictBefore { age }),
        2 => (1..150_u64).prop_map(QueueStep::EvictWeight),
    ];
    prop::collection::vec(step, 0..120)
}

/// A model of the eviction queue that holds single entries instead of pages.
struct Fifo {
    max_requeues: u32,
    extend: bool,
    queue: VecDeque<Queued>,
}

impl Fifo {
    /// Evicts or requeues the front entry until `done(front, evicted_weight)` returns `true`.
    fn evict(&mut self, now: u64, done: impl Fn(&Queued, u64) -> bool) -> (u64, u64) {
        let (mut entries, mut weight) = (0, 0);
        while let Some(mut head) = self.queue.pop_front() {
            if done(&head, weight) {
                self.queue.push_front(head);
                break;
            }
            if (self.extend && head.accessed) || (head.expected > 0 && head.requeues < self.max_requeues) {
                (head.time, head.accessed) = (now, false);
                head.requeues += 1;
                self.queue.push_back(head);
            } else {
                entries += 1;
                weight += head.weight;
            }
        }
        (entries, weight)
    }
}

/// Compares eviction with the model. Each entry has its own page, so page order equals entry order.
fn assert_evicts_like_fifo(queue_steps: Vec<QueueStep>, max_requeues: u32, extend: bool) {
    let fixture = Fixture::with(options(max_requeues, extend), 200);
    let mut fifo = Fifo { max_requeues, extend, queue: VecDeque::new() };
    for (step, time) in queue_steps.into_iter().zip(1..) {
        let len = fifo.queue.len();
        match step {
            QueueStep::Insert { weight, expected } => {
                let entry = 64 * i64::try_from(time).unwrap();
                fixture.put_at((1, entry), weight, expected, time);
                let expected = expected.cast_signed();
                fifo.queue.push_back(Queued { entry, weight, expected, accessed: false, requeues: 0, time });
            }
            QueueStep::Get(_) | QueueStep::MarkRead(_) | QueueStep::Remove(_) if len == 0 => {}
            QueueStep::Get(index) => {
                let queued = &mut fifo.queue[index.index(len)];
                queued.accessed = true;
                assert!(fixture.cache.get((1, queued.entry)).is_some());
            }
            QueueStep::MarkRead(index) => {
                let queued = &mut fifo.queue[index.index(len)];
                queued.expected -= 1;
                assert!(fixture.cache.mark_read((1, queued.entry)));
            }
            QueueStep::Remove(index) => {
                let entry = fifo.queue.remove(index.index(len)).unwrap().entry;
                assert_eq!(fixture.cache.remove_range((1, entry)..=(1, entry)).entries, 1);
            }
            QueueStep::EvictBefore { age } => {
                let before = (time + 1).saturating_sub(age);
                assert_eq!(
                    fixture.evict_before(before, time),
                    fifo.evict(time, |head, _| head.time >= before)
                );
            }
            QueueStep::EvictWeight(target) => {
                assert_eq!(fixture.evict_weight(target, time), fifo.evict(time, |_, freed| freed >= target));
            }
        }
        // Use `contains`, because a range read would count as an access.
        for queued in &fifo.queue {
            assert!(fixture.cache.contains((1, queued.entry)), "{queued:?} should be there");
        }
        assert_eq!(fixture.cache.len(), fifo.queue.len());
    }
    fixture.clear_and_check();
}

proptest! {
    #![proptest_config(ProptestConfig { cases: folio_test_support::count("PROPTEST_CASES", 100, 400), ..ProptestConfig::default() })]

    #[test]
    fn random_operations_match_an_ordered_map(steps in steps()) {
        let mut harness = Harness::new();
        for step in steps {
            harness.step(step);
        }
        harness.end();
    }

    #[test]
    fn eviction_matches_a_fifo_queue(queue_steps in queue_steps(), max_requeues in 1..4_u32, extend in any::<bool>()) {
        assert_evicts_like_fifo(queue_steps, max_requeues, extend);
    }
}
