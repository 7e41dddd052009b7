//! The sync probe: a write and `fdatasync` loop that measures the disk's latency during a run.
//!
//! Like the store, the probe appends to a preallocated file, and starts a new one when that is full.

use std::io;
use std::path::Path;
use std::sync::mpsc::{self, TryRecvError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use folio_ledger::storage::layer::{Directory, Mode, RealDirectory, RealFile, StoreFile};

use crate::machine;
use crate::timeline::{self, Latencies};

/// The name of the probe's thread and file.
pub(crate) const NAME: &str = "sync-probe";
const FILE_BYTES: u64 = 64 << 20;
const WRITE_BYTES: usize = 1 << 10;
/// The interval between simulated message arrivals, in microseconds.
const ARRIVAL_MICROS: u64 = 10;

/// The latencies that a probe measured.
#[derive(Clone, Debug)]
pub(crate) struct SyncLatencies {
    /// The duration of each write and sync.
    pub(crate) per_sync: Latencies,
    /// For evenly arriving messages, the time until the end of the first sync that starts after arrival.
    pub(crate) group_commit: Latencies,
    /// The start of the next sync, in microseconds. Syncs are treated as back to back.
    now: u64,
    /// The arrival time of the first message that no sync has covered yet.
    next_arrival: u64,
}

impl SyncLatencies {
    fn new() -> Self {
        Self { per_sync: timeline::empty(), group_commit: timeline::empty(), now: 0, next_arrival: 0 }
    }

    /// Records a sync that took `micros`, and completes the messages that arrived before it started.
    fn record(&mut self, micros: u64) {
        let end = self.now + micros;
        // The histograms resize to fit any realistic latency.
        let _recorded = self.per_sync.record(micros);
        while self.next_arrival <= self.now {
            let _recorded = self.group_commit.record(end - self.next_arrival);
            self.next_arrival += ARRIVAL_MICROS;
        }
        self.now = end;
    }
}

/// A running probe.
pub(crate) struct SyncProbe {
    /// Dropping the sender stops the thread.
    stop: mpsc::Sender<()>,
    thread: JoinHandle<io::Result<(SyncLatencies, Duration)>>,
}

impl SyncProbe {
    /// Creates the probe's file in `folder` and starts its thread.
    pub(crate) fn start(folder: &Path) -> io::Result<Self> {
        let directory = RealDirectory::new(folder);
        let mut file = create(&directory)?;
        let (stop, stopped) = mpsc::channel();
        let thread = thread::Builder::new().name(NAME.to_owned()).spawn(move || {
            let mut latencies = SyncLatencies::new();
            loop {
                for offset in (0..FILE_BYTES).step_by(WRITE_BYTES) {
                    // Sync once more after the stop, to cover the arrivals during the previous sync.
                    let is_last = stopped.try_recv() == Err(TryRecvError::Disconnected);
                    let start = Instant::now();
                    file.write_at(offset, &[0x5a; WRITE_BYTES])?;
                    file.sync()?;
                    latencies.record(u64::try_from(start.elapsed().as_micros()).map_err(io::Error::other)?);
                    if is_last {
                        return Ok((latencies, machine::thread_cpu_time()));
                    }
                }
                drop(file);
                directory.remove(NAME)?;
                file = create(&directory)?;
            }
        })?;
        Ok(Self { stop, thread })
    }

    /// Stops the probe. Returns its latencies and the CPU time that it used.
    pub(crate) fn finish(self) -> io::Result<(SyncLatencies, Duration)> {
        drop(self.stop);
        self.thread.join().map_err(|_| io::Error::other("the thread panicked"))?
    }
}

fn create(directory: &RealDirectory) -> io::Result<RealFile> {
    let file = directory.open(NAME, Mode::Create)?;
    file.preallocate(FILE_BYTES)?;
    file.sync()?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_stall_delays_every_message_that_arrives_during_it() {
        let mut latencies = SyncLatencies::new();
        for sync in 0..200 {
            latencies.record(if sync == 100 { 1_000 } else { 100 });
        }
        assert_eq!(latencies.per_sync.value_at_quantile(0.99), 100);
        let messages = &latencies.group_commit;
        assert_eq!((messages.min(), messages.value_at_quantile(0.5), messages.max()), (100, 150, 1_090));
        assert!(messages.value_at_quantile(0.99) > 900);
    }
}
