//! Tests of the log storage alone, and of a cluster under power losses.

mod batches;
mod disk;
mod pipelining;
mod power_loss;
mod recovery;
mod suite;

use std::ops::Range;
use std::path::Path;

use folio_log::Log;
use folio_openraft::Types;
use openraft::RaftLogReader;
use openraft::storage::RaftLogStorage;
use openraft::testing::{blank_ent, log_id};
use openraft::type_config::alias::{EntryOf, LogIdOf};

type RaftLog = folio_openraft::RaftLog<Types>;

fn open(directory: &Path) -> RaftLog {
    RaftLog::open(Log::open(directory).unwrap()).unwrap()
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
