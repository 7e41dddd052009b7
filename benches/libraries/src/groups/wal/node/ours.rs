//! Adapters for `Log`, which differ in how they store the hard state.

use std::ops::Range;
use std::path::Path;

use folio_log::{Log, WriteBatch, wait};

use super::store::{HardState, Store};

/// Stores entries and the hard state with one `WriteBatch`.
pub(super) type OneBatch = Ours<true>;

/// Starts `set_value`, appends the entries, and then waits for the value. This can take two syncs.
pub(super) type TwoCalls = Ours<false>;

pub(super) struct Ours<const USES_BATCH: bool>(Log);

impl<const USES_BATCH: bool> Store for Ours<USES_BATCH> {
    fn open(directory: &Path) -> Self {
        Self(Log::open(directory).expect("failed to open the log"))
    }

    fn append(&mut self, payloads: impl Iterator<Item = Vec<u8>>, hard_state: Option<HardState>) {
        let log = &self.0;
        match hard_state {
            None => {
                log.blocking_append_all(payloads).expect("the append should succeed");
            }
            Some(hard_state) if USES_BATCH => {
                WriteBatch::new()
                    .append_all(log, payloads)
                    .set_value(log, hard_state)
                    .blocking_commit()
                    .expect("the commit should succeed");
            }
            Some(hard_state) => {
                let stored = log.set_value(hard_state);
                log.blocking_append_all(payloads).expect("the append should succeed");
                wait(stored).expect("the value should be stored");
            }
        }
    }

    fn trim(&mut self, index: u64) {
        wait(self.0.truncate_front(index)).expect("the truncation should succeed");
    }

    fn read(&self, indexes: Range<u64>, mut visit: impl FnMut(&[u8])) {
        for entry in &wait(self.0.read(indexes)).expect("the read should succeed") {
            visit(&entry.payload);
        }
    }

    fn hard_state(&self) -> Option<HardState> {
        self.0.value()[..].try_into().ok()
    }
}
