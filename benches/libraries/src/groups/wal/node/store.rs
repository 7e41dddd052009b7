//! The interface between a Raft node and its store.

use std::ops::Range;
use std::path::Path;

/// The number of entries that a scan reads at a time.
const SCAN_ENTRIES: usize = 64;

/// Stands for a node's term and vote.
pub(super) type HardState = [u8; 8];

/// A log whose indexes start at 0. Every change blocks until it is synced.
pub(super) trait Store {
    /// Opens the store in `directory`, and creates the store if necessary.
    fn open(directory: &Path) -> Self;

    /// Appends `payloads`, and replaces the hard state if one is given.
    fn append(&mut self, payloads: impl Iterator<Item = Vec<u8>>, hard_state: Option<HardState>);

    /// Allows the store to remove the entries before `index`.
    fn trim(&mut self, index: u64);

    /// Reads the entries at `indexes` with one request, and passes each payload to `visit`.
    fn read(&self, indexes: Range<u64>, visit: impl FnMut(&[u8]));

    /// Reads like [`read`](Self::read), without holding all the entries in memory.
    fn scan(&self, indexes: Range<u64>, mut visit: impl FnMut(&[u8])) {
        for first in indexes.clone().step_by(SCAN_ENTRIES) {
            self.read(first..indexes.end.min(first + SCAN_ENTRIES as u64), &mut visit);
        }
    }

    /// Returns the stored hard state, if there is one.
    fn hard_state(&self) -> Option<HardState>;
}
