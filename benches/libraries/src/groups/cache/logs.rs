//! The caches that hold the newest entries of several logs, for the benchmarks that append and read in runs.

use bytes::Bytes;
use folio_range_cache::{LogReader, LogWriter, RangeCache};

use super::deque::LockedDeque;

pub(super) const HANDLES: &str = "LogWriter and LogReader";
pub(super) const DEQUES: &str = "RwLock<VecDeque>";

const BUDGET: u64 = 16 << 20;

/// A cache of 16 MiB for the logs from 0.
pub(super) trait Logs: Sync + 'static {
    type Writer;
    type Reader;

    fn open(logs: u64) -> Self;

    fn writer(&self, log: u64) -> Self::Writer;

    fn reader(&self, log: u64, from: u64) -> Self::Reader;

    /// Appends `values` at the end of the writer's log, which is at the index `first`.
    fn append(&self, writer: &mut Self::Writer, first: u64, values: impl Iterator<Item = Bytes>);

    /// Adds up to `max` entries to the empty `buffer`, and moves the reader past them.
    fn read(&self, reader: &mut Self::Reader, max: usize, buffer: &mut Vec<Bytes>);
}

impl Logs for RangeCache<Bytes> {
    type Writer = LogWriter<Bytes>;
    type Reader = LogReader<Bytes>;

    fn open(_: u64) -> Self {
        Self::with_budget(BUDGET)
    }

    fn writer(&self, log: u64) -> Self::Writer {
        self.writer(log)
    }

    fn reader(&self, log: u64, from: u64) -> Self::Reader {
        self.reader(log, from).expect("the index is small")
    }

    #[inline]
    fn append(&self, writer: &mut Self::Writer, first: u64, values: impl Iterator<Item = Bytes>) {
        writer.append(first, values).expect("the cache should make space for every entry");
    }

    #[inline]
    fn read(&self, reader: &mut Self::Reader, max: usize, buffer: &mut Vec<Bytes>) {
        reader.read(buffer, max, u64::MAX).expect("the log is never truncated");
    }
}

/// A deque for each log, with an equal share of the budget. It is locked once for each run.
pub(super) struct Deques(Vec<LockedDeque>);

pub(super) struct DequeReader {
    log: usize,
    position: u64,
}

impl Logs for Deques {
    type Writer = usize;
    type Reader = DequeReader;

    fn open(logs: u64) -> Self {
        Self((0..logs).map(|_| LockedDeque::with_budget(BUDGET / logs)).collect())
    }

    fn writer(&self, log: u64) -> usize {
        usize::try_from(log).expect("each log has a deque")
    }

    fn reader(&self, log: u64, from: u64) -> DequeReader {
        DequeReader { log: self.writer(log), position: from }
    }

    #[inline]
    fn append(&self, log: &mut usize, _: u64, values: impl Iterator<Item = Bytes>) {
        self.0[*log].append(values);
    }

    #[inline]
    fn read(&self, reader: &mut DequeReader, max: usize, buffer: &mut Vec<Bytes>) {
        self.0[reader.log].read(reader.position, max, buffer);
        reader.position += buffer.len() as u64;
    }
}
