//! Loading a log from its ledgers.

use bytes::Bytes;

use super::error::LogError;
use super::layout::{Chunk, Layout};
use super::record::{LedgerKind, Record};
use super::store::OpenLog;
use super::writer::{Durable, StateLedger};
use crate::future::ask;
use crate::storage::{ENTRY_OVERHEAD, LedgerInfo, ReadLimits};

/// What the ledgers of a log say.
#[derive(Default)]
pub(super) struct Loaded {
    pub(super) layout: Layout,
    pub(super) value: Bytes,
    pub(super) durable: Durable,
}

/// Reads the header of each chunk and the current state. It changes nothing.
pub(super) async fn load(log: &OpenLog) -> Result<Loaded, LogError> {
    let mut loaded = Loaded::default();
    let Loaded { layout, value, durable } = &mut loaded;

    let mut newest_state: Option<LedgerInfo> = None;
    for info in ask(|done| log.store.storage.list(&log.name, done)).await? {
        if info.last < 0 {
            durable.garbage.push(info.ledger);
        } else if LedgerKind::of(info.ledger) == LedgerKind::State {
            durable.garbage.extend(newest_state.replace(info).map(|older| older.ledger));
        } else {
            let first_index = read_record(log, info.ledger, 0).await?.first_index;
            let end_index = first_index.checked_add(info.last.cast_unsigned());
            let end_index = end_index.ok_or_else(|| unreadable(log, "its indexes overflow"))?;
            layout.push(Chunk { ledger: info.ledger, first_index, end_index }, &mut durable.garbage);
        }
    }

    if let Some(info) = newest_state {
        let record = read_record(log, info.ledger, info.last).await?;
        durable.first_index = record.first_index;
        *value = record.value;

        let weight = weight_of(log, info.ledger, info.last + 1).await?;
        durable.state = Some(StateLedger { ledger: info.ledger, next_entry: info.last + 1, weight });
    }

    // A truncation on a full disk, or an interrupted deletion, removes the oldest chunks without a new state.
    let first_index = durable.first_index.max(layout.oldest_index().unwrap_or(0));
    layout.truncate_front(first_index, &mut durable.garbage);
    if layout.has_gap() {
        return Err(unreadable(log, "entries are missing between two of its ledgers"));
    }

    if let Some(newest) = layout.newest() {
        durable.newest_chunk_weight =
            weight_of(log, newest.ledger, newest.entry_id(newest.end_index)).await?;
    }
    Ok(loaded)
}

async fn read_record(log: &OpenLog, ledger: i64, entry: i64) -> Result<Record, LogError> {
    let limits = ReadLimits { entries: 1, bytes: usize::MAX };
    let entries = ask(|done| log.store.storage.read(ledger, entry, limits, done)).await?;
    Record::decode(&entries[0]).map_err(|reason| unreadable(log, reason))
}

/// Returns the weight of a ledger that has `entries` entries.
async fn weight_of(log: &OpenLog, ledger: i64, entries: i64) -> Result<usize, LogError> {
    let payload_bytes = ask(|done| log.store.storage.payload_bytes(ledger, done)).await?.unwrap_or(0);
    let weight = payload_bytes + entries.cast_unsigned() * ENTRY_OVERHEAD as u64;
    Ok(usize::try_from(weight).unwrap_or(usize::MAX))
}

fn unreadable(log: &OpenLog, reason: &'static str) -> LogError {
    LogError::Unreadable { name: log.name.clone(), reason }
}
