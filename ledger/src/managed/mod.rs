//! Managed ledgers: unbounded logs stored as sequences of ledgers.

mod append_statistics;
mod batching;
mod budget;
mod cache_slot;
pub(crate) mod callbacks;
mod control;
mod core;
mod counters;
mod cursors;
#[cfg(not(any(loom, shuttle)))]
mod embedded;
mod factory;
mod finish_deletion;
mod finish_open;
#[cfg(not(any(loom, shuttle)))]
mod hold;
mod ids;
mod ledger;
mod list;
mod listing;
mod load_cursors;
mod move_properties;
mod open;
mod options;
mod pairing;
mod record;
#[cfg(not(any(loom, shuttle)))]
mod relist;
mod retention;
mod server_store;
mod sizes;
mod span;
mod state;
mod stores;
mod submit;
mod summary;
mod times;
mod tokens;
mod write_queue;
mod writer;

pub(crate) use self::cache_slot::SharedCache;
pub(crate) use self::core::{CursorRegistry, LedgerCore, WriterRequest};
pub(crate) use self::span::{LedgerSpan, LedgerSpans};
#[cfg(all(test, loom))]
pub(crate) use self::submit::Appender;
#[cfg(not(any(loom, shuttle)))]
pub(crate) use self::{
    batching::CommitBatch,
    ids::NEXT_LEDGER_KEY,
    list::{LedgerList, ListedLedger, PAGE_PREFIX},
    pairing::{PAIRING_KEY, Pairing, RECENT_LEDGER_IDS},
    record::{DecodeError, LedgerRecord, Rescued},
    relist::ID_MARGIN,
};

pub use append_statistics::AppendStatistics;
pub use counters::LedgerStatistics;
pub use cursors::{CursorInfo, CursorOptions};
#[cfg(not(any(loom, shuttle)))]
pub use embedded::{FactoryBuilder, StartError};
pub use factory::{FactoryParts, LedgerFactory, Workers};
pub use ledger::ManagedLedger;
pub use listing::StoredLedger;
pub use options::LedgerOptions;
pub use record::{FILLER_PROPERTY, HELD_PROPERTY};
#[cfg(not(any(loom, shuttle)))]
pub use relist::{has_ended, relist};
pub use retention::{DefaultRetention, POLICIES_PROPERTY, default_retention, set_default_retention};
pub use server_store::{claim_for_server, is_guest_of_server, mark_as_servers};
pub use state::LedgerState;
pub use submit::Handover;
pub use summary::LedgerSummary;

use std::time::UNIX_EPOCH;

use folio_sync::time::Clock;
use folio_sync::unwind::contained;

/// Returns the metadata key of the named managed ledger's record.
pub(crate) fn record_key(name: &str) -> String {
    format!("ledgers/{name}")
}

/// Returns the managed ledger name in `key`, or `None` if `key` is not a record key.
pub(crate) fn parse_record_key(key: &str) -> Option<&str> {
    key.strip_prefix("ledgers/")
}

/// Returns the wall-clock time in milliseconds since the Unix epoch, clamped to at least 1.
pub(crate) fn wall_millis(clock: &dyn Clock) -> u64 {
    let mut wall = UNIX_EPOCH;
    contained(|| wall = clock.wall());
    let since = wall.duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX).max(1)
}
