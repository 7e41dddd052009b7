//! Benchmarks of logs that append in runs, against a locked `VecDeque` for each log.
//!
//! One thread appends a run of 256-byte payloads to each log in turn, starting with an empty cache. The payloads are
//! either static, or allocated and then read by two followers. One operation is one entry, including its reads.

use std::hint::black_box;

use bytes::Bytes;
use folio_range_cache::RangeCache;

use super::logs::{DEQUES, Deques, HANDLES, Logs};
use crate::runner::{Against, Block, Case, Effort, Metric, Row, Sample, Target, ThreadMark};

const PAYLOAD: &[u8] = &[1; 256];

/// Operations per full trial.
const OPERATIONS: u64 = 1_024_000;

#[derive(Clone, Copy)]
struct Setting {
    logs: u64,
    run: u16,
    followers: usize,
    gate: f64,
    goal: f64,
}

const SETTINGS: [Setting; 6] = [
    Setting { logs: 1, run: 32, followers: 0, gate: 1.5, goal: 0.8 },
    Setting { logs: 1_000, run: 32, followers: 0, gate: 2.5, goal: 1.2 },
    Setting { logs: 1, run: 32, followers: 2, gate: 1.1, goal: 0.9 },
    Setting { logs: 1_000, run: 32, followers: 2, gate: 1.1, goal: 0.9 },
    Setting { logs: 1, run: 1, followers: 2, gate: 1.2, goal: 1.0 },
    Setting { logs: 1_000, run: 1, followers: 2, gate: 2.0, goal: 1.0 },
];

/// The handles of one log.
struct Log<C: Logs> {
    writer: C::Writer,
    followers: Vec<C::Reader>,
}

impl Setting {
    fn name(self) -> String {
        let logs = if self.logs == 1 { "1 log" } else { "1,000 logs" };
        let load = if self.followers == 0 { "static payloads" } else { "two followers" };
        format!("runs of {}, {logs}, {load}", self.run)
    }

    fn trial<C: Logs>(self, effort: Effort) -> Sample {
        let cache = C::open(self.logs);
        let open = |log| Log::<C> {
            writer: cache.writer(log),
            followers: (0..self.followers).map(|_| cache.reader(log, 0)).collect(),
        };
        let mut logs: Vec<_> = (0..self.logs).map(open).collect();

        // A call through a pointer keeps the compiler from treating the payloads as constants.
        let payload: fn() -> Bytes = black_box(match self.followers {
            0 => || Bytes::from_static(PAYLOAD),
            _ => || Bytes::from(PAYLOAD.to_vec()),
        });
        let run = usize::from(self.run);
        let rounds = effort.scale(OPERATIONS).div_ceil(self.logs * u64::from(self.run));
        let mut buffer = Vec::new();

        let start = ThreadMark::now();
        for first in (0..rounds).map(|round| round * u64::from(self.run)) {
            for log in &mut logs {
                cache.append(&mut log.writer, first, (0..run).map(|_| payload()));
                for follower in &mut log.followers {
                    cache.read(follower, run, &mut buffer);
                    assert_eq!(black_box(&buffer).len(), run, "the newest run should be cached");
                    buffer.clear();
                }
            }
        }
        start.elapsed().sample(rounds * self.logs * u64::from(self.run))
    }
}

pub(super) fn blocks() -> [Block; 6] {
    SETTINGS.map(|setting| {
        let ours = Case::new(HANDLES, move |effort| setting.trial::<RangeCache<Bytes>>(effort));
        let peer = Case::new(DEQUES, move |effort| setting.trial::<Deques>(effort));
        Block::new(setting.name(), vec![ours, peer])
    })
}

pub(super) fn targets() -> [Target; 6] {
    SETTINGS.map(|setting| {
        let block = setting.name();
        let against = Against::Row(Row::case(&block, DEQUES));
        let name = format!("{block} vs {DEQUES}");
        Target::lower(name, Row::case(&block, HANDLES), against, Metric::Cpu, setting.gate, setting.goal)
    })
}
