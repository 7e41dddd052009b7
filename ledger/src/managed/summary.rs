//! Reads the size and the backlog of stored managed ledgers without opening them.

use std::collections::BTreeMap;

use folio_log::storage::ask;
use folio_sync::Arc;

use super::batching::{Pipeline, spawn};
use super::cursors::CursorInfo;
use super::factory::LedgerFactory;
use super::load_cursors::{CursorPieces, restore_ack_state};
use super::record::LedgerRecord;
use super::span::{LedgerSpan, LedgerSpans};
use super::stores::Stores;
use crate::cursor::parse_cursor_key;
use crate::encoding::Properties;
use crate::error::{LedgerOpenError, MAX_NAME_BYTES};
use crate::storage::StoreError;

/// The stored state of a managed ledger, returned by [`LedgerFactory::summarize`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LedgerSummary {
    /// The total payload size of the stored entries.
    pub bytes: u64,
    /// Each durable cursor, sorted by name, with the payload bytes from its first unacknowledged entry on.
    ///
    /// Within a ledger, the bytes are estimated from the average entry size.
    pub cursors: Vec<(CursorInfo, u64)>,
}

impl LedgerFactory {
    /// Returns the name and stored state of each managed ledger that `is_wanted` selects, sorted by name.
    ///
    /// Nothing is opened, fenced or written. For a managed ledger that is in use, the result is approximate:
    /// it lacks the acknowledgements that are not persisted yet.
    ///
    /// # Errors
    /// Fails if the managed ledgers cannot be listed. One that cannot be read has an error of its own.
    ///
    /// # Cancel safety
    /// This method is cancel safe: it changes nothing.
    pub async fn summarize(
        &self,
        mut is_wanted: impl FnMut(&str) -> bool,
    ) -> Result<Vec<(String, Result<LedgerSummary, LedgerOpenError>)>, LedgerOpenError> {
        let stores = self.stores();
        let mut names = stores.list_names("").await?;
        names.retain(|name| is_wanted(name));

        let mut reads = Pipeline::new(names, |name: &String| {
            let stores = stores.clone();
            let name = name.clone();
            spawn(async move { summarize(&stores, &name).await })
        });

        let mut summaries = Vec::new();
        while let Some((name, summary)) = reads.next().await {
            if let Some(summary) = summary.transpose() {
                summaries.push((name, summary));
            }
        }
        Ok(summaries)
    }

    /// Like [`summarize`](Self::summarize), but reads only the managed ledger `name`, if it exists.
    ///
    /// # Errors
    /// Fails if the managed ledger cannot be read.
    ///
    /// # Cancel safety
    /// This method is cancel safe: it changes nothing.
    pub async fn summary(&self, name: &str) -> Result<Option<LedgerSummary>, LedgerOpenError> {
        if name.is_empty() || name.len() > MAX_NAME_BYTES {
            return Ok(None);
        }
        summarize(&self.stores(), name).await
    }
}

/// Returns `None` if the managed ledger is deleted, or was never opened successfully.
async fn summarize(stores: &Stores, name: &str) -> Result<Option<LedgerSummary>, LedgerOpenError> {
    let record = stores.load_record(name).await?.map(|(record, _)| record);
    let Some(record) = record.filter(|record| !record.is_deleted && record.ledgers.last().is_some()) else {
        return Ok(None);
    };
    let spans = stored_spans(stores, name, &record).await?;

    let mut by_name: BTreeMap<String, CursorPieces> = BTreeMap::new();
    for ((key, _), value) in stores.fetch_cursor_values(record.id).await? {
        if let (Some((_, piece, cursor)), Some(value)) = (parse_cursor_key(&key), value.transpose()) {
            by_name.entry(cursor.to_owned()).or_default().insert(piece, value);
        }
    }
    // Pieces without a head belong to no cursor.
    by_name.retain(|_, pieces| pieces.contains_key(&0));

    let cursors = by_name.into_iter().map(|(name, pieces)| {
        let ack_state = restore_ack_state(&name, &pieces, &spans);
        let inner = ack_state.lock();
        let first = inner.acks.first_unacked();
        let end = spans.last().end();
        let info = CursorInfo {
            name,
            mark_deleted: spans.span_at(first).position(first),
            backlog: inner.backlog(end),
            is_open: false,
            left_out: 0,
            error: inner.persist.as_ref().and_then(|persist| persist.close_reason.clone()),
            properties: Properties::clone(&inner.properties),
        };
        (info, spans.estimate_bytes(first, end))
    });

    Ok(Some(LedgerSummary { bytes: spans.bytes(), cursors: cursors.collect() }))
}

/// Returns the ledgers of `record` as closed spans. The size of one that is still open comes from the log.
async fn stored_spans(stores: &Stores, name: &str, record: &LedgerRecord) -> Result<LedgerSpans, StoreError> {
    let mut spans = Vec::new();
    let mut base = 0;
    for mut listed in record.ledgers.iter().copied().collect::<Vec<_>>() {
        if listed.closed_at == 0
            && let Some(info) =
                stores.list_ledgers(name).await?.iter().find(|info| info.ledger == listed.ledger)
        {
            listed.entries = info.last + 1;
            listed.bytes = ask(|done| stores.log.payload_bytes(listed.ledger, done)).await?.unwrap_or(0);
        }

        spans.push(Arc::new(LedgerSpan::closed(
            listed.ledger,
            base,
            listed.entries,
            listed.bytes,
            listed.closed_at,
        )));
        base += listed.entries;
    }
    Ok(LedgerSpans::new(spans))
}
