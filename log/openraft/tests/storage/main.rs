//! Tests of the log storage.
#![allow(clippy::unwrap_used, reason = "the helpers of tests may panic too")]
#![allow(clippy::option_option, reason = "nested options are under test")]

mod batches;
mod committed;
mod disk;
mod encoding;
mod format;
mod full_disk;
mod groups;
mod pipelining;
mod recovery;
mod round_trip;
mod state_machine;
mod suite;

use std::io;
use std::ops::Range;
use std::path::Path;

use folio_log::storage::layer::SimDirectory;
use folio_log::{Log, LogStore};
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::testing::{blank_ent, log_id};
use openraft::type_config::TypeConfigExt;
use openraft::type_config::alias::{EntryOf, LogIdOf, OneshotReceiverOf};
use openraft::{EntryPayload, RaftLogReader};

openraft::declare_raft_types!(Types: D = String, R = ());

type RaftLog = folio_openraft::RaftLog<Types>;

fn open(directory: &Path) -> RaftLog {
    RaftLog::open(Log::open(directory).unwrap()).unwrap()
}

/// Opens the log `raft` on `disk`.
async fn open_simulated(disk: &SimDirectory) -> Log {
    let store = LogStore::builder().open_in(disk.clone()).unwrap();
    store.log("raft").await.unwrap()
}

/// Queues `entries`, and returns the receiver of the callback's result.
async fn append(
    storage: &mut RaftLog,
    entries: Vec<EntryOf<Types>>,
) -> OneshotReceiverOf<Types, io::Result<()>> {
    let (sender, receiver) = Types::oneshot();
    storage.append(entries, IOFlushed::signal(sender)).await.unwrap();
    receiver
}

async fn read_all(storage: &mut RaftLog) -> Vec<EntryOf<Types>> {
    storage.get_log_reader().await.try_get_log_entries(..).await.unwrap()
}

/// Returns the ID of an entry from node 0.
fn id(term: u64, index: u64) -> LogIdOf<Types> {
    log_id::<Types>(term, 0, index)
}

/// Returns blank entries from node 0.
fn entries(term: u64, indexes: Range<u64>) -> Vec<EntryOf<Types>> {
    indexes.map(|index| blank_ent::<Types>(term, 0, index)).collect()
}

/// Returns entries of term 1 whose commands have `bytes` bytes.
fn sized_entries(indexes: Range<u64>, bytes: usize) -> Vec<EntryOf<Types>> {
    let mut entries = entries(1, indexes);
    for entry in &mut entries {
        entry.payload = EntryPayload::Normal("x".repeat(bytes));
    }
    entries
}
