//! Tests of the log storage: openraft's own suite, and the cases that it leaves out.

mod batches;
mod recovery;
mod state_machine;
mod suite;

use std::ops::Range;
use std::path::Path;

use folio_ledger::Log;
use openraft::testing::{blank_ent, log_id};
use openraft::type_config::alias::{EntryOf, LogIdOf};

openraft::declare_raft_types!(Types: D = String, R = ());

type RaftLog = folio_openraft::RaftLog<Types>;

async fn open(directory: &Path) -> RaftLog {
    RaftLog::open(Log::open(directory).unwrap()).await.unwrap()
}

/// Returns the ID of an entry from node 0.
fn id(term: u64, index: u64) -> LogIdOf<Types> {
    log_id::<Types>(term, 0, index)
}

/// Returns blank entries from node 0.
fn entries(term: u64, indexes: Range<u64>) -> Vec<EntryOf<Types>> {
    indexes.map(|index| blank_ent::<Types>(term, 0, index)).collect()
}
