//! Benchmarks of single-entry lookups.
//!
//! - `get`: one thread looks up random entries among one million, so most lookups miss the CPU caches.
//! - `get, pages differing`: each thread reads its own 64 of the 1,024 cached pages, so its working set does
//!   not depend on the thread count.
//!
//! A lookup clones and drops the value, which is an `Arc<Entry>`.

use std::hint::black_box;

use super::entry::{empty, numbered};
use super::peers::every_peer;
use super::tested::{Make, Options, Tested};
use crate::fixtures::Random;
use crate::runner::{Block, Case, Mark, sample_between, together};

pub(super) const BLOCK: &str = "get";
pub(super) const THREADS: &str = "get, pages differing";

/// Cached entries in a full trial and in a smoke run.
const CACHED: (u64, u64) = (1_000_000, 20_000);
const GETS: u64 = 400_000;

/// Builds a single-threaded case of random lookups.
struct OneThread;

impl Make for OneThread {
    type Made = Case;

    fn make<C: Tested>(&self, name: &'static str) -> Case {
        let mut filled: Option<C> = None;
        let mut random = Random::new(4);
        Case::new(name, move |effort| {
            let cached = effort.pick(CACHED.0, CACHED.1);
            let cache = filled.get_or_insert_with(|| fill(cached));
            let mut look_up = |gets: u64| {
                for _ in 0..gets {
                    let found = cache.get(black_box(numbered(random.below(cached))));
                    assert!(found.is_some(), "the entry should be cached");
                    black_box(found);
                }
            };
            let gets = effort.scale(GETS);
            look_up(gets.div_ceil(8));
            let start = Mark::now();
            look_up(gets);
            sample_between(start, Mark::now(), gets)
        })
    }
}

fn fill<C: Tested>(entries: u64) -> C {
    let cache = C::open(Options::default());
    let mut writer = cache.writer();
    let data = empty();
    for position in (0..entries).map(numbered) {
        cache.insert(&mut writer, position, C::value(position, &data), 0, 1);
    }
    drop(writer);
    cache
}

const PAGE: u64 = 64;
const PAGES: u64 = 1_024;

/// Total lookups per full trial, enough to amortize each thread's initially cold CPU caches.
const GETS_OF_ALL: u64 = 1_600_000;

/// Pages read by each thread.
const OWN: u64 = 64;

/// Returns `name` with the thread count appended.
pub(super) fn threads_name(name: &str, threads: u64) -> String {
    format!("{name}, {threads} thread{}", if threads == 1 { "" } else { "s" })
}

fn with_threads<C: Tested>(name: &str, threads: u64) -> Case {
    let mut filled: Option<C> = None;
    Case::new(threads_name(name, threads), move |effort| {
        let cache = &*filled.get_or_insert_with(|| fill(PAGE * PAGES));
        let each = effort.scale(GETS_OF_ALL) / threads;
        let body = |thread: u64| move || look_up_own_pages(cache, thread, each);
        together(each * threads, (0..threads).map(|thread| Box::new(body(thread)) as _).collect())
    })
}

fn look_up_own_pages<C: Tested>(cache: &C, thread: u64, gets: u64) {
    let mut random = Random::new(100 + thread);
    for _ in 0..gets {
        let page = thread * OWN + random.below(OWN);
        let found = cache.get(numbered(page * PAGE + random.below(PAGE)));
        assert!(found.is_some(), "the entry should be cached");
        black_box(found);
    }
}

/// Returns the lookup blocks, which compare `C` with the peers and with itself on several threads.
pub(super) fn blocks<C: Tested>(name: &'static str) -> [Block; 2] {
    let mut one = vec![OneThread.make::<C>(name)];
    one.extend(every_peer(&OneThread));
    let several = [1, 4, 16].map(|threads| with_threads::<C>(name, threads));
    [Block::new(BLOCK, one), Block::new(THREADS, several.into())]
}
