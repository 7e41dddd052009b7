//! Runs the trials of a case: opens its store, times the appends and reads them back.

use std::path::Path;
use std::sync::Arc;

use super::workload::{Append, ENTRY_BYTES, Workload};
use crate::fixtures::Folder;
use crate::runner::{Case, Effort, Sample, together, with_rate};

/// An upper bound on the file space that an entry takes in a peer.
const MAX_STORED_BYTES: u64 = 2 * ENTRY_BYTES as u64;

/// The common interface of the benchmarked stores.
pub(super) trait Wal: Send + Sync + 'static {
    /// The buffers that a writer reuses for its appends.
    type Buffers: Default;
    /// Identifies a stored entry.
    type Position: Send;

    /// Creates a store of `logs` logs in an empty directory. A peer prefills a file of `file_bytes`.
    fn open(directory: &Path, logs: usize, file_bytes: u32) -> Self;

    /// Appends an entry, and blocks until it is synced.
    fn append(&self, append: &Append, buffers: &mut Self::Buffers) -> Self::Position;

    /// Returns the stored payload of an earlier append.
    fn read(&self, append: &Append, position: Self::Position) -> Vec<u8>;
}

/// The appends of each writer.
pub(super) type Appends = Arc<[Vec<Append>]>;

/// The result of running the appends of all writers.
pub(super) struct Written<W: Wal> {
    pub(super) sample: Sample,
    /// For each writer, the positions of its appends.
    pub(super) positions: Vec<Vec<W::Position>>,
}

/// An open store.
struct Fixture<W> {
    wal: W,
    /// The number of entries in each stream.
    stream_length: u64,
    /// Declared last so that the store closes before its directory is removed.
    _folder: Folder,
}

/// Returns a case whose appends `write` runs and times. Its store is opened in the first trial.
pub(super) fn case<W: Wal>(
    name: impl Into<String>,
    workload: Workload,
    mut write: impl FnMut(&W, &Appends) -> Written<W> + 'static,
) -> Case {
    let mut fixture: Option<Fixture<W>> = None;

    Case::new(name, move |effort: Effort| {
        let timed = effort.scale(workload.appends_per_stream);
        let warm_up = timed.div_ceil(8);

        // A peer would slow down after its prefilled file, so every case gets a new store before that point.
        let file_bytes = effort.pick(128 << 20, 4 << 20);
        let max_stream_length = u64::from(file_bytes) / MAX_STORED_BYTES / workload.streams() as u64;
        fixture.take_if(|fixture| fixture.stream_length + warm_up + timed > max_stream_length);
        let fixture = fixture.get_or_insert_with(|| Fixture::open(workload, file_bytes));

        let warm_up_appends = fixture.next_appends(workload, warm_up);
        let timed_appends = fixture.next_appends(workload, timed);
        let warmed_up = write(&fixture.wal, &warm_up_appends);
        let written = write(&fixture.wal, &timed_appends);

        fixture.verify(&warm_up_appends, warmed_up.positions);
        fixture.verify(&timed_appends, written.positions);
        with_rate(written.sample)
    })
}

impl<W: Wal> Fixture<W> {
    fn open(workload: Workload, file_bytes: u32) -> Self {
        let folder = Folder::create();
        Self { wal: W::open(folder.path(), workload.logs, file_bytes), stream_length: 0, _folder: folder }
    }

    /// Returns the appends that extend each stream by `count` entries.
    fn next_appends(&mut self, workload: Workload, count: u64) -> Appends {
        let first = self.stream_length;
        self.stream_length += count;
        workload.appends(first..self.stream_length).into()
    }

    /// Panics unless the store returns the payload of every append.
    fn verify(&self, appends: &Appends, positions: Vec<Vec<W::Position>>) {
        let positions: Vec<_> = positions.into_iter().flatten().collect();
        assert_eq!(positions.len() as u64, count(appends), "every append should have completed");

        for (append, position) in appends.iter().flatten().zip(positions) {
            assert_eq!(self.wal.read(append, position), append.payload, "stream {}", append.stream);
        }
    }
}

/// Runs each writer on its own thread.
pub(super) fn on_threads<W: Wal>(wal: &W, appends: &Appends) -> Written<W> {
    let mut positions: Vec<Vec<_>> = appends.iter().map(|own| Vec::with_capacity(own.len())).collect();

    let mut writers: Vec<Box<dyn FnOnce() + Send + '_>> = Vec::new();
    for (own_appends, own_positions) in appends.iter().zip(&mut positions) {
        writers.push(Box::new(move || {
            let mut buffers = W::Buffers::default();
            for append in own_appends {
                own_positions.push(wal.append(append, &mut buffers));
            }
        }));
    }

    let sample = together(count(appends), writers);
    Written { sample, positions }
}

/// Returns the number of appends of all writers.
pub(super) fn count(appends: &Appends) -> u64 {
    appends.iter().map(|own| own.len() as u64).sum()
}
