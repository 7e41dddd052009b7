//! The operations of a Raft log: contiguous reads, the first and last positions, and truncation.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use folio_range_cache::{Position, RangeCache, Reason};
use folio_sync::test_util::pause::{Stop, When};
use folio_test_support::Random;

use crate::common::{Fixture, at, rejection, run_threads};

/// A cache, and the IDs of the values that it must hold.
struct Checked {
    fixture: Fixture,
    model: BTreeMap<Position, usize>,
    random: Random,
}

impl Checked {
    /// Runs random operations. Some run inside a read, which pins pages for up to `depth` nested levels.
    fn run(&mut self, operations: u32, depth: u32) {
        let cache = self.fixture.cache.clone();
        for _ in 0..operations {
            let (ledger, entry) = (self.random.below(2), 56 + self.random.below(16));
            let position = (ledger, entry);
            match self.random.below(12) {
                0 => assert_eq!(cache.remove(position), self.model.remove(&position).is_some()),
                1 => {
                    let before = self.model.len();
                    self.model.retain(|other, _| other.0 != ledger || other.1 < entry);
                    assert_eq!(cache.truncate(position).entries, (before - self.model.len()) as u64);
                }
                2 if depth > 0 => cache.for_each_in_range(position..=position, |_, value| {
                    self.run(20, depth - 1);
                    assert_eq!(value.copies(), 1, "a value must stay alive while it is visited");
                }),
                3 => {
                    let values = [0, 1, 2].map(|next| self.fixture.value((ledger, entry + next), 1));
                    let occupied =
                        values.iter().filter(|value| self.model.contains_key(&value.position)).count();
                    for value in &values {
                        self.model.entry(value.position).or_insert(value.id);
                    }
                    let batch = values.map(|value| (value.position, value, 0));
                    assert_eq!(cache.inserter().insert_batch(batch, at(1)).len(), occupied);
                }
                _ => {
                    let value = self.fixture.value(position, 1);
                    let is_new = *self.model.entry(position).or_insert(value.id) == value.id;
                    assert_eq!(rejection(cache.put(position, value)), (!is_new).then_some(Reason::Occupied));
                }
            }
            self.compare(position);
        }
    }

    fn compare(&mut self, from: Position) {
        let (cache, model) = (&self.fixture.cache, &self.model);
        let all: Vec<_> = cache.range(..).iter().map(|(position, value)| (*position, value.id)).collect();
        assert_eq!(all, model.iter().map(|(position, id)| (*position, *id)).collect::<Vec<_>>());
        assert_eq!((cache.len(), cache.weight()), (model.len(), model.len() as u64));
        assert_eq!(
            (cache.first(), cache.last()),
            (model.keys().next().copied(), model.keys().last().copied())
        );
        assert_eq!(cache.contains(from), model.contains_key(&from));
        let max = self.random.below(20_usize);
        let run: Vec<_> =
            (from.1..).map_while(|entry| model.get(&(from.0, entry)).copied()).take(max).collect();
        assert_eq!(cache.contiguous(from, max).iter().map(|value| value.id).collect::<Vec<_>>(), run);
    }
}

#[test]
fn operations_with_nested_readers_match_an_ordered_map() {
    for seed in 0..6 {
        let mut checked =
            Checked { fixture: Fixture::new(), model: BTreeMap::new(), random: Random::new(seed) };
        checked.run(150, 3);
        assert_eq!(checked.fixture.cache.retired_weight(), 0);
        assert_eq!(checked.fixture.evict_weight(u64::MAX, 2).0, checked.model.len() as u64);
        checked.fixture.assert_empty();
    }
}

#[test]
fn first_and_last_skip_empty_pages_across_regions_and_ledgers() {
    let cache = RangeCache::with_budget(1 << 20);
    let entries = [i64::MIN, -131_073, -1, 0, 63, 64, 4_096, 131_072, i64::MAX];
    let all: Vec<_> = [i64::MIN, -1, 0, 7, i64::MAX]
        .into_iter()
        .flat_map(|ledger| entries.map(|entry| (ledger, entry)))
        .collect();
    // Each inserter keeps its page linked after the entry is removed.
    let mut inserters: Vec<_> = all.iter().map(|_| cache.inserter()).collect();
    all.iter().zip(&mut inserters).for_each(|(position, by)| by.put(*position, String::new()).unwrap());
    let mut left = &all[..];
    while let [first, middle @ .., last] = left {
        assert_eq!((cache.first(), cache.last()), (Some(*first), Some(*last)));
        assert!(cache.remove(*first) && cache.remove(*last) && !cache.remove(*last));
        left = middle;
    }
    assert!(cache.remove(left[0]));
    assert_eq!((cache.first(), cache.last()), (None, None));
}

#[test]
fn contiguous_read_ends_with_its_ledger() {
    let cache = RangeCache::with_budget(1 << 20);
    for position in [(0, i64::MAX - 1), (0, i64::MAX), (0, i64::MIN), (1, i64::MIN), (1, 0)] {
        cache.put(position, String::new()).unwrap();
    }
    assert_eq!(cache.contiguous((0, i64::MAX - 1), usize::MAX).len(), 2);
}

#[test]
fn readers_see_only_whole_logs_while_a_writer_truncates_and_appends() {
    let (cache, done) = (RangeCache::with_budget(1 << 20), AtomicBool::new(false));
    run_threads(3, |thread| {
        while thread > 0 && !done.load(Ordering::Relaxed) {
            let log: Vec<String> = cache.contiguous((0, 60), usize::MAX);
            assert!(log.iter().all(|term| *term == log[0]), "{log:?} mixes terms");
        }
        if thread == 0 {
            let mut tail = cache.inserter();
            let appended = (0..3_000).try_for_each(|term| {
                cache.truncate((0, 60));
                (60..68).try_for_each(|entry| tail.put((0, entry), term.to_string()))
            });
            done.store(true, Ordering::Relaxed);
            appended.unwrap();
        }
    });
    assert_eq!((cache.len(), cache.retired_weight()), (8, 0));
}

#[test]
fn last_finds_a_log_that_moves_past_its_search() {
    let (cache, stop) = (RangeCache::with_budget(1), Stop::new("index.count_out", When::After));
    // The second inserter links the next page in advance, so the log moves without linking one.
    let (mut tail, mut ahead) = (cache.inserter(), cache.inserter());
    ahead.put((0, 64), "a".to_owned()).unwrap();
    tail.put((0, 63), "a".to_owned()).unwrap();
    std::thread::scope(|scope| {
        let last = scope.spawn(|| stop.run(|| cache.last()));
        let stopped = stop.stopped();
        ahead.put((0, 64), "a".to_owned()).unwrap();
        drop(stopped);
        assert_eq!(last.join().unwrap(), Some((0, 64)));
    });
}

/// Runs `read` on another thread, and runs `meanwhile` while that thread is paused at `stop`.
fn interrupted<R: Send>(stop: &Stop, read: impl FnOnce() -> R + Send, meanwhile: impl FnOnce()) -> R {
    std::thread::scope(|scope| {
        let reader = scope.spawn(|| stop.run(read));
        let stopped = stop.stopped();
        meanwhile();
        drop(stopped);
        reader.join().unwrap()
    })
}

/// Caches the entries 60 to 67 of term "1" and reads them, running `meanwhile` between their two pages.
fn read_across_pages(meanwhile: impl FnOnce(&RangeCache<String>)) -> String {
    let cache = RangeCache::with_budget(100);
    cache.put((1, 0), "x".to_owned()).unwrap();
    (60..68).for_each(|entry| cache.put((0, entry), "1".to_owned()).unwrap());

    let stop = Stop::new("page.leave", When::After);
    interrupted(&stop, || cache.contiguous((0, 60), 8), || meanwhile(&cache)).concat()
}

#[test]
fn contiguous_read_does_not_join_two_terms_if_eviction_left_nothing_to_truncate() {
    for holds_page in [false, true] {
        let mut holder = None;
        let terms = read_across_pages(|cache| {
            if holds_page {
                holder.insert(cache.inserter()).put((0, 59), "1".to_owned()).unwrap();
            }
            cache.put((2, 0), "x".repeat(100)).unwrap();
            assert_eq!(cache.truncate((0, 60)).entries, 0);
            (60..68).for_each(|entry| cache.put((0, entry), "2".to_owned()).unwrap());
        });
        assert_eq!(terms, "1111");
    }
}

#[test]
fn contiguous_read_continues_past_changes_that_do_not_truncate_what_it_has_read() {
    let other_log = read_across_pages(|cache| assert_eq!(cache.truncate((1, 0)).entries, 1));
    assert_eq!(other_log, "11111111");

    let later_page = read_across_pages(|cache| assert_eq!(cache.truncate((0, 67)).entries, 1));
    assert_eq!(later_page, "1111111");

    let prefix = read_across_pages(|cache| assert_eq!(cache.remove_range((0, 0)..(0, 64)).entries, 4));
    assert_eq!(prefix, "11111111");
}

#[test]
fn truncation_below_the_cached_entries_removes_them_all() {
    let cache = RangeCache::with_budget(1_000);
    (101..105).for_each(|entry| cache.put((0, entry), vec![0; 10]).unwrap());
    assert_eq!(rejection(cache.put((0, 50), vec![0; 2_000])), Some(Reason::TooLarge));
    assert_eq!((cache.truncate((0, 50)).entries, cache.len()), (4, 0));
}

/// The search has listed the regions when the log moves to a new one.
#[test]
fn first_finds_a_log_that_moves_to_a_new_region() {
    let cache = RangeCache::with_budget(100);
    cache.put((1, 0), String::new()).unwrap();

    let move_log = || {
        cache.put((2, 0), String::new()).unwrap();
        cache.remove((1, 0));
    };
    let stop = Stop::new("index.count_in", When::Before);
    assert_eq!(interrupted(&stop, || cache.first(), move_log), Some((2, 0)));
}

/// The search has listed the regions of its log when that moves to a new one, whose page a reader has linked.
#[test]
fn cached_range_finds_a_log_that_moves_to_the_page_of_a_reader() {
    const FAR: i64 = 1 << 30;
    let cache = RangeCache::with_budget(100);
    cache.put((1, FAR), String::new()).unwrap();

    let move_log = || {
        let _reader = cache.reader(1, 2 * FAR.cast_unsigned()).unwrap();
        cache.put((1, 2 * FAR), String::new()).unwrap();
        cache.remove((1, FAR));
    };
    let stop = Stop::new("index.count_in", When::Before);
    assert_eq!(interrupted(&stop, || cache.cached_range(1), move_log), Some(1 << 31..(1 << 31) + 1));
}

/// The writer already holds the log's next page, in a new region, because its first append there was refused.
#[test]
fn cached_range_finds_a_log_that_moves_to_the_page_of_a_refused_append() {
    const FAR: u64 = 1 << 30;
    let cache = RangeCache::with_budget(100);
    cache.put((1, FAR.cast_signed()), String::new()).unwrap();

    let move_log = || {
        let mut log = cache.writer(1);
        log.append(2 * FAR, ["x".repeat(101)]).unwrap_err();
        log.append(2 * FAR + 1, [String::new()]).unwrap();
        cache.remove((1, FAR.cast_signed()));
    };
    let stop = Stop::new("index.count_in", When::Before);
    assert_eq!(interrupted(&stop, || cache.cached_range(1), move_log), Some(2 * FAR + 1..2 * FAR + 2));
}

/// The creator of the log's next page links it during the search, and then stalls.
#[test]
fn first_finds_a_log_that_moves_to_the_page_of_a_stalled_inserter() {
    let cache = RangeCache::with_budget(100);
    cache.put((1, 0), String::new()).unwrap();

    let searching = Stop::new("index.count_in", When::Before);
    let linked = Stop::new("index.link_page", When::After);
    std::thread::scope(|scope| {
        let first = scope.spawn(|| searching.run(|| cache.first()));
        let search = searching.stopped();
        scope.spawn(|| linked.run(|| cache.put((2, 1), String::new()).unwrap()));
        let _creator = linked.stopped();

        cache.put((2, 0), String::new()).unwrap();
        cache.remove((1, 0));
        drop(search);
        assert_eq!(first.join().unwrap(), Some((2, 0)));
    });
}

/// The log's only entry is in an overflow page, and its next entry goes to the primary page.
#[test]
fn first_finds_a_log_that_moves_out_of_an_overflow_page() {
    let cache = RangeCache::with_budget(100);
    cache.put((0, 0), String::new()).unwrap();
    cache.for_each_in_range(.., |position, _| {
        cache.remove(position);
        cache.put(position, String::new()).unwrap();
    });

    let mut tail = cache.inserter();
    assert_eq!(rejection(tail.put((0, 0), String::new())), Some(Reason::Occupied));
    let move_log = || {
        tail.put((0, 1), String::new()).unwrap();
        cache.remove((0, 0));
    };
    let stop = Stop::new("page.scan", When::After);
    assert_eq!(interrupted(&stop, || cache.first(), move_log), Some((0, 1)));
}
