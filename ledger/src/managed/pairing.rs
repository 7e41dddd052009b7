//! Checks that a log and a metadata store belong together, before a factory opens its first managed ledger.
//!
//! Both hold the same random store id. It is written to the metadata, then to the log, and then marked as
//! complete in the metadata, so an interrupted pairing differs from a replaced log and is resumed.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use bytes::Bytes;
use folio_log::storage::ask;
use folio_log::storage::callback::{Done, detach};
use folio_sync::time::Instant;
use folio_sync::{Arc, Mutex};

use super::ids::{LedgerIdAllocator, NEXT_LEDGER_KEY};
use super::record::LedgerRecord;
use super::stores::Stores;
use super::{parse_record_key, record_key};
use crate::encoding::{put_varint, read_bool, read_varint, read_varint_i64};
use crate::error::{LedgerOpenError, Mismatch};
use crate::storage::{Change, Expected, LedgerInfo, StoreError};

pub(crate) const PAIRING_KEY: &str = "folio-store-id";

/// The maximum number of retries of a failed check. Another factory may be pairing the same stores.
const RETRIES: u32 = 3;

/// How many ledger IDs before the metadata's next one are checked in a large store.
///
/// The ledgers that older metadata does not know have later IDs, or IDs that it had only just reserved.
pub(crate) const RECENT_LEDGER_IDS: i64 = 4_000;

/// The value under [`PAIRING_KEY`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pairing {
    pub(crate) store_id: u64,
    /// Ledgers below this ID predate the pairing, and may hold entries without being listed.
    pub(crate) unlisted_below: i64,
    /// Whether the log is known to have the store id.
    pub(crate) is_complete: bool,
}

impl Pairing {
    pub(crate) fn random_id() -> u64 {
        // The standard library seeds its hashers from the operating system.
        RandomState::new().hash_one(PAIRING_KEY)
    }

    pub(crate) fn decode(mut value: &[u8]) -> Option<Self> {
        let input = &mut value;
        Some(Self {
            store_id: read_varint(input)?,
            unlisted_below: read_varint_i64(input)?,
            is_complete: read_bool(input)?,
        })
    }

    pub(crate) fn to_change(self, expected: Expected) -> Change {
        let mut value = Vec::new();
        put_varint(&mut value, self.store_id);
        put_varint(&mut value, self.unlisted_below.cast_unsigned());
        value.push(self.is_complete.into());
        Change { key: PAIRING_KEY.to_owned(), expected, value: Some(Bytes::from(value)) }
    }

    /// Returns the ledger ID from which any ledger in the log, even an empty one, proves that the metadata is older.
    ///
    /// `next_id` is the value under [`NEXT_LEDGER_KEY`]. Each factory raises it before it creates a ledger, and opening
    /// a managed ledger creates one. Metadata that lacks the cursors of a later factory thus has not reserved its IDs.
    pub(crate) fn first_unknown_ledger(self, next_id: Option<&[u8]>) -> i64 {
        let decode = |value: &[u8]| value.try_into().map_or(i64::MAX, i64::from_le_bytes);
        next_id.map_or(0, decode).max(self.unlisted_below)
    }

    /// Compares the log's store id with the metadata's.
    pub(crate) fn compare(log: Option<u64>, metadata: Option<Self>) -> Result<(), Mismatch> {
        match (log, metadata) {
            (Some(_), None) => Err(Mismatch::MissingMetadata),
            (Some(id), Some(pairing)) if id != pairing.store_id => Err(Mismatch::ForeignMetadata),
            (None, Some(pairing)) if pairing.is_complete => Err(Mismatch::MissingLog),
            _ => Ok(()),
        }
    }
}

/// A factory's pairing check. Concurrent opens share it, and only success is cached.
#[derive(Clone, Default)]
pub(super) struct PairingCheck(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    unlisted_below: Option<i64>,
    /// The store id, once the check has passed on a log that supports pairing.
    store_id: Option<u64>,
    started_at: Option<Instant>,
    waiters: Vec<Done<i64, LedgerOpenError>>,
}

impl PairingCheck {
    /// Returns [`Pairing::unlisted_below`] once the check has passed. Restarts a check older than `timeout`.
    pub(super) async fn ensure_paired(
        &self,
        stores: &Stores,
        ids: &LedgerIdAllocator,
        now: Instant,
        timeout: Duration,
    ) -> Result<i64, LedgerOpenError> {
        let result = ask(|done| {
            let mut state = self.0.lock();
            if let Some(unlisted_below) = state.unlisted_below {
                drop(state);
                return done.complete(Ok(unlisted_below));
            }

            state.waiters.push(done);
            if state.started_at.is_none_or(|started_at| now.since(started_at) >= timeout) {
                state.started_at = Some(now);
                drop(state);
                self.clone().start(stores.clone(), ids.clone());
            }
        });
        result.await
    }

    pub(super) fn store_id(&self) -> Option<u64> {
        self.0.lock().store_id
    }

    fn start(self, stores: Stores, ids: LedgerIdAllocator) {
        let done = Done::new(move |result: Result<Option<Pairing>, LedgerOpenError>| {
            let mut state = self.0.lock();
            state.store_id = state.store_id.or(result.clone().ok().flatten().map(|pairing| pairing.store_id));
            let result = result.map(|pairing| pairing.map_or(0, |pairing| pairing.unlisted_below));
            state.started_at = None;
            state.unlisted_below = state.unlisted_below.or(result.clone().ok());
            let waiters = std::mem::take(&mut state.waiters);
            drop(state);

            for done in waiters {
                done.complete(result.clone());
            }
        });

        detach(async move {
            let mut result = check_and_pair(&stores, &ids).await;
            for _ in 0..RETRIES {
                if matches!(result, Err(LedgerOpenError::Contended | LedgerOpenError::Mismatch(_))) {
                    result = check_and_pair(&stores, &ids).await;
                }
            }

            // The caller may reopen the stores as soon as it has the result.
            drop((stores, ids));
            done.complete(result);
        });
    }
}

/// Checks the stores, and pairs them if they are not paired yet. Writes nothing if they do not match.
///
/// Returns `None` if the log does not support pairing.
async fn check_and_pair(
    stores: &Stores,
    ids: &LedgerIdAllocator,
) -> Result<Option<Pairing>, LedgerOpenError> {
    let Some(summary) = ask(|done| stores.log.summary_from(i64::MAX, done)).await? else { return Ok(None) };
    let found = ask(|done| stores.metadata.get(PAIRING_KEY, done)).await?;
    let decoded = found.map(|found| Pairing::decode(&found.value).ok_or(LedgerOpenError::Damaged));
    let pairing = decoded.transpose()?;
    Pairing::compare(summary.store_id, pairing)?;

    let unlisted_below = pairing.map_or(i64::MAX, |pairing| pairing.unlisted_below);
    let first_ledger = if pairing.is_some() { first_recent_ledger(stores).await? } else { 0 };

    // Damage must fail only the managed ledgers that it affects. Each is checked again when it is opened.
    let summary = match ask(|done| stores.log.summary_from(first_ledger, done)).await {
        Err(StoreError::Damaged(_)) if pairing.is_some() => summary,
        recent => recent?.unwrap_or(summary),
    };

    let mut groups = HashMap::new();
    let mut newest = None;
    for name in &summary.groups {
        let ledgers = match check_group(stores, name, unlisted_below).await {
            Err(LedgerOpenError::Storage(StoreError::Damaged(_))) if pairing.is_some() => continue,
            ledgers => ledgers?,
        };
        newest = newest.max(ledgers.iter().map(|info| (info.ledger, name)).max());
        if pairing.is_none() {
            groups.extend(ledgers.iter().map(|info| (info.ledger, name.as_str())));
        }
    }

    if let Some((pairing, (ledger, name))) = pairing.zip(newest) {
        // This is read after the ledgers, because another factory may be creating some.
        let next_id = ask(|done| stores.metadata.get(NEXT_LEDGER_KEY, done)).await?;
        if ledger >= pairing.first_unknown_ledger(next_id.as_ref().map(|found| &found.value[..])) {
            return Err(Mismatch::OlderMetadata { name: name.clone(), ledger }.into());
        }
    }

    // The metadata may not know the ledgers that predate the pairing.
    let next_ledger = newest.map_or(0, |(ledger, _)| ledger.saturating_add(1));
    ids.start_at(next_ledger);

    let pairing = if let Some(pairing) = pairing {
        pairing
    } else {
        check_unpaired(stores, &groups).await?;
        let pairing =
            Pairing { store_id: Pairing::random_id(), unlisted_below: next_ledger, is_complete: false };
        ask(|done| stores.metadata.commit(vec![pairing.to_change(Expected::Absent)], done)).await?;
        pairing
    };

    if !pairing.is_complete {
        match ask(|done| stores.log.pair(pairing.store_id, done)).await {
            // The next factory resumes the pairing.
            Err(StoreError::ReadOnly | StoreError::Full) => return Ok(Some(pairing)),
            store_id => Pairing::compare(Some(store_id?), Some(pairing))?,
        }

        let change = Pairing { is_complete: true, ..pairing }.to_change(Expected::Any);
        ask(|done| stores.metadata.commit(vec![change], done)).await?;
    }
    Ok(Some(pairing))
}

/// Returns the ledger ID from which the log must be compared with the metadata.
async fn first_recent_ledger(stores: &Stores) -> Result<i64, StoreError> {
    let found = ask(|done| stores.metadata.get(NEXT_LEDGER_KEY, done)).await?;
    let next = found.and_then(|found| found.value[..].try_into().ok()).map_or(0, i64::from_le_bytes);
    Ok(next.saturating_sub(RECENT_LEDGER_IDS))
}

/// Returns the named record, or an empty one if it does not exist.
///
/// Returns `None` if the record is unreadable, so that only its own managed ledger fails to open.
pub(super) async fn readable_record(
    stores: &Stores,
    name: &str,
) -> Result<Option<LedgerRecord>, LedgerOpenError> {
    match stores.load_record(name).await {
        Ok(found) => Ok(Some(found.map_or_default(|(record, _)| record))),
        Err(
            LedgerOpenError::Damaged
            | LedgerOpenError::Version { .. }
            | LedgerOpenError::Storage(StoreError::Damaged(_)),
        ) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Checks that the metadata references every non-empty ledger of a group. Returns all the group's ledgers.
async fn check_group(
    stores: &Stores,
    name: &str,
    unlisted_below: i64,
) -> Result<Vec<LedgerInfo>, LedgerOpenError> {
    let ledgers = stores.list_ledgers(name).await?;
    let Some(record) = readable_record(stores, name).await? else { return Ok(ledgers) };

    for &LedgerInfo { ledger, last, .. } in &ledgers {
        if last < 0 || record.references(ledger) {
            continue;
        }

        // A record references a ledger from before its first entry until after its deletion, which another
        // factory may just have finished.
        match ask(|done| stores.log.last_confirmed(ledger, done)).await {
            Err(StoreError::NoSuchLedger(_)) => {}
            Err(error) => return Err(error.into()),
            Ok(_) => accept_unlisted(name, ledger, unlisted_below)?,
        }
    }
    Ok(ledgers)
}

/// Accepts and logs an unlisted ledger with entries if an earlier release may have left it behind.
pub(super) fn accept_unlisted(name: &str, ledger: i64, unlisted_below: i64) -> Result<(), Mismatch> {
    if ledger >= unlisted_below {
        return Err(Mismatch::OlderMetadata { name: name.to_owned(), ledger });
    }

    #[cfg(not(any(loom, shuttle)))]
    tracing::warn!(
        name,
        ledger,
        "keeping a ledger that the metadata does not list; `folio repair` makes it readable"
    );
    Ok(())
}

/// Fails if the stores are paired, because their log lacks `ledger`, which the record at `version` lists as open.
///
/// A repair reports that loss and makes the managed ledger usable again. Other stores have no such repair.
pub(super) async fn accept_missing(
    stores: &Stores,
    name: &str,
    version: u64,
    ledger: i64,
) -> Result<(), LedgerOpenError> {
    if ask(|done| stores.metadata.get(PAIRING_KEY, done)).await?.is_none() {
        return Ok(());
    }

    // A newer owner may have deleted the ledger.
    stores.check_version(name, version).await?;
    Err(Mismatch::MissingLedger { name: name.to_owned(), ledger }.into())
}

/// Checks stores that have no store id yet: the metadata must have been used if the log has ledgers, and both
/// must agree on each ledger's group.
async fn check_unpaired(stores: &Stores, groups: &HashMap<i64, &str>) -> Result<(), LedgerOpenError> {
    if !groups.is_empty() && ask(|done| stores.metadata.get(NEXT_LEDGER_KEY, done)).await?.is_none() {
        return Err(Mismatch::MissingMetadata.into());
    }

    for (key, _) in ask(|done| stores.metadata.list(&record_key(""), done)).await? {
        let Some(name) = parse_record_key(&key) else { continue };
        let Some(record) = readable_record(stores, name).await?.filter(|record| !record.is_deleted) else {
            continue;
        };

        for listed in record.ledgers.iter() {
            match groups.get(&listed.ledger) {
                Some(&group) if group != name => return Err(Mismatch::ForeignMetadata.into()),
                None if groups.is_empty() => return Err(Mismatch::MissingLog.into()),
                _ => {}
            }
        }
    }
    Ok(())
}
