//! Expected read counts for entries read from storage.

use crate::Position;
use crate::active::ActiveCursors;

/// Reports how many readers have yet to read an entry.
///
/// The cache calls this for each entry read from storage, and does not cache an entry whose count is 0. A
/// panic is caught. The entry is then not cached, and others from the same storage read may not be either.
pub trait ExpectedReads: Send + Sync + 'static {
    /// Returns the number of readers that have yet to read the entry at `position`.
    fn expected_reads(&self, position: Position) -> u32;
}

impl ExpectedReads for ActiveCursors {
    fn expected_reads(&self, position: Position) -> u32 {
        self.at_or_before(position)
    }
}

impl<F: Fn(Position) -> u32 + Send + Sync + 'static> ExpectedReads for F {
    fn expected_reads(&self, position: Position) -> u32 {
        self(position)
    }
}
