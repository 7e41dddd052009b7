//! An adapter for raft-engine with its default options, but without compression.

use std::ops::Range;
use std::path::Path;

use raft_engine::{Command, Engine, LogBatch};

use super::store::{HardState, Store};
use crate::groups::wal::raft_engine::{Format, add_entries, raft_index, uncompressed_config};

const REGION: u64 = 1;
const HARD_STATE_KEY: &[u8] = b"state";

pub(super) struct RaftEngine(Engine);

impl RaftEngine {
    fn write_and_sync(&self, mut batch: LogBatch) {
        self.0.write(&mut batch, true).expect("the write should succeed");
    }
}

impl Store for RaftEngine {
    fn open(directory: &Path) -> Self {
        Self(Engine::open(uncompressed_config(directory)).expect("failed to open the engine"))
    }

    fn append(&mut self, payloads: impl Iterator<Item = Vec<u8>>, hard_state: Option<HardState>) {
        let mut batch = LogBatch::default();
        add_entries(&mut batch, REGION, payloads);
        if let Some(hard_state) = hard_state {
            batch.put(REGION, HARD_STATE_KEY.into(), hard_state.into()).expect("the key is not reserved");
        }
        self.write_and_sync(batch);
    }

    fn trim(&mut self, index: u64) {
        let mut batch = LogBatch::default();
        batch.add_command(REGION, Command::Compact { index: raft_index(index) });
        self.write_and_sync(batch);

        // The engine reclaims files only when it is asked to.
        self.0.purge_expired_files().expect("the purge should succeed");
    }

    fn read(&self, indexes: Range<u64>, mut visit: impl FnMut(&[u8])) {
        let start = raft_index(indexes.start);
        let end = raft_index(indexes.end);

        let mut entries = Vec::new();
        self.0
            .fetch_entries_to::<Format>(REGION, start, end, None, &mut entries)
            .expect("the read should succeed");
        for entry in &entries {
            visit(&entry.value);
        }
    }

    fn hard_state(&self) -> Option<HardState> {
        self.0.get(REGION, HARD_STATE_KEY)?.try_into().ok()
    }
}
