//! Benchmarks of repeatedly filling a cache and evicting it by weight.
//!
//! A cycle inserts a batch of preallocated one-byte entries through a new writer, then evicts their total
//! weight, which must evict them all. In the *requeued* variant, every entry expects one read, so it is
//! requeued once before it is evicted.

use super::entry::{Position, one_byte};
use super::ours::{InSlot, OURS};
use super::peer::{PEER, Peer};
use super::tested::{Options, Tested};
use crate::runner::{Block, Case, Mark, sample_between};

/// The batch size, and whether each entry is requeued once.
#[derive(Clone, Copy, Debug)]
struct Setting {
    batch: u64,
    requeue: bool,
}

const SETTINGS: [Setting; 4] = [
    Setting { batch: 100, requeue: false },
    Setting { batch: 100, requeue: true },
    Setting { batch: 1_000, requeue: false },
    Setting { batch: 1_000, requeue: true },
];

/// Entries inserted in a full trial.
const ENTRIES: u64 = 200_000;

pub(super) fn blocks() -> [Block; 4] {
    SETTINGS.map(|setting| {
        let variant = if setting.requeue { ", requeued once" } else { "" };
        let name = format!("insert and evict {}{variant}", setting.batch);
        Block::new(name, vec![case::<InSlot>(OURS, setting), case::<Peer>(PEER, setting)])
    })
}

/// Returns a case that fills and evicts the cache. One operation is one entry.
fn case<C: Tested>(name: &str, setting: Setting) -> Case {
    let mut opened = None;
    Case::new(name, move |effort| {
        let cycle = opened.get_or_insert_with(|| Cycle::<C>::open(setting));
        let cycles = effort.scale(ENTRIES).div_ceil(setting.batch);
        (0..cycles.div_ceil(8)).for_each(|_| cycle.run());

        let start = Mark::now();
        (0..cycles).for_each(|_| cycle.run());
        sample_between(start, Mark::now(), cycles * setting.batch)
    })
}

struct Cycle<C: Tested> {
    cache: C,
    entries: Vec<(Position, C::Value)>,
    expected: u32,
}

impl<C: Tested> Cycle<C> {
    fn open(setting: Setting) -> Self {
        let data = one_byte();
        let entry = |id| ((0, id), C::value((0, id), &data));
        Self {
            cache: C::open(Options { max_requeues: 1 }),
            entries: (0..setting.batch.cast_signed()).map(entry).collect(),
            expected: setting.requeue.into(),
        }
    }

    fn run(&self) {
        let mut writer = self.cache.writer();
        for (position, value) in &self.entries {
            self.cache.insert(&mut writer, *position, value.clone(), self.expected, 1);
        }
        drop(writer);
        let count = self.entries.len() as u64;
        let evicted = self.cache.evict_weight(count, 2);
        assert_eq!(evicted, count, "every entry is evicted");
    }
}
