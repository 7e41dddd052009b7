//! Dividing the memory of a store's tables and background jobs.

/// The limits that follow from a target for the store's memory. Each also has a maximum, above which it gains nothing.
#[derive(Clone, Copy, Debug)]
pub struct MemoryLimits {
    target_bytes: usize,
}

impl MemoryLimits {
    pub const NO_TARGET: Self = Self { target_bytes: usize::MAX };

    pub fn new(target_bytes: usize) -> Self {
        Self { target_bytes: target_bytes.max(8 << 20) }
    }

    pub(super) fn block_cache_bytes(self) -> usize {
        (self.target_bytes / 8).min(16 << 20)
    }

    /// Returns the number of closed and deleted ledgers at which their rows are archived.
    pub(super) fn retired_rows(self) -> usize {
        (self.waiting_rows() / 2).min(16_384)
    }

    /// Returns the number of ledgers that may be closed or deleted during a job, before writes wait for it.
    pub(super) fn waiting_rows(self) -> usize {
        /// A row with its copies, its run and its changes in a job.
        const ROW_BYTES: usize = 2 << 10;

        self.target_bytes / 4 / ROW_BYTES
    }

    /// Returns the number of runs that one job rewrites.
    pub(super) fn job_runs(self) -> usize {
        /// A run with its row and its changes to the tables.
        const RUN_BYTES: usize = 1 << 10;

        (self.target_bytes / 2 / RUN_BYTES).min(3 * 32_768)
    }

    /// Returns the number of runs at which a sorted segment is finished, so that one job can rewrite several.
    pub(super) fn segment_runs(self) -> usize {
        self.job_runs() / 3
    }

    /// Returns the size up to which a segment may be sorted in memory.
    pub(super) fn sort_bytes(self) -> usize {
        self.target_bytes / 2
    }

    /// Returns the number of unsorted segments above which each roll waits for a job, so that their indexes stop
    /// growing.
    pub(super) fn scattered_segments(self) -> usize {
        /// The seek points of a default segment that is full of small records.
        const INDEX_BYTES: usize = 8 << 20;

        (self.target_bytes / 2 / INDEX_BYTES).clamp(2, 8)
    }
}
