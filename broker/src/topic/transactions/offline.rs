//! Reads and changes the stored transactions of a topic that no broker has open, for a repair or an import.

use folio_ledger::{
    CursorError, CursorInfo, CursorOptions, LedgerSummary, ManagedLedger, Position, Properties,
};

use super::rows;
use super::shards::{MAX_IDS_PER_WRITE, shard_properties};
use super::store::{ABANDONED, TIME, WRITERS, cursor_properties, format_abandoned, parse_abandoned};
use crate::backlog::CursorKind;
use crate::transaction::{Abandoned, MAX_ABANDONED};

/// The moment up to which the stored cursors of a topic know its transactions.
pub(crate) struct LastWrite {
    /// In milliseconds since the Unix epoch: 0 if there was no write, and `None` if an earlier release made it.
    pub(crate) time_ms: Option<u64>,
    /// The position after the entries that the log had then.
    pub(crate) log_end: Position,
}

fn is_main(cursor: &CursorInfo) -> bool {
    CursorKind::Transactions.is_kind_of(cursor) && cursor.properties.contains_key(WRITERS)
}

impl LastWrite {
    pub(crate) fn of(summary: Option<&LedgerSummary>) -> Self {
        let mut cursors = summary.into_iter().flat_map(|summary| &summary.cursors).map(|(cursor, _)| cursor);
        let Some(main) = cursors.find(|cursor| is_main(cursor)) else {
            return Self { time_ms: Some(0), log_end: Position::EARLIEST };
        };
        Self {
            time_ms: main.properties.get(TIME).and_then(|time| time.parse().ok()),
            log_end: main.mark_deleted,
        }
    }
}

/// If `properties` are those of a main cursor without a time, records that it knows no commit of any journal.
pub(crate) fn predate_journals(properties: &mut Properties) {
    if CursorKind::Transactions.matches(properties) && properties.contains_key(WRITERS) {
        properties.entry(TIME.to_owned()).or_insert_with(|| "0".to_owned());
    }
}

/// Stores that the topic knows its commits before `time_ms`. Does not change [`LastWrite::log_end`].
pub(crate) async fn store_time(ledger: &ManagedLedger, time_ms: u64) -> Result<(), CursorError> {
    change_main(ledger, |properties| {
        let stored_ms = properties.get(TIME).and_then(|time| time.parse().ok()).unwrap_or(0);
        properties.insert(TIME.to_owned(), time_ms.max(stored_ms).to_string());
    })
    .await
}

/// Adds `writers` to the abandoned ones that the topic has stored.
pub(crate) async fn store_abandoned(
    ledger: &ManagedLedger,
    writers: &[(u64, Abandoned)],
) -> Result<(), CursorError> {
    change_main(ledger, |properties| {
        let stored = properties.get(ABANDONED).and_then(|text| parse_abandoned(text)).unwrap_or_default();
        let mut all: Vec<_> = stored.into_iter().chain(writers.iter().copied()).collect();

        // A repeated repair finds the same writers again. The highest IDs are those of the latest transactions.
        all.sort_by_key(|(id, _)| *id);
        all.dedup_by_key(|(id, _)| *id);
        let latest = all.split_off(all.len().saturating_sub(MAX_ABANDONED));
        properties.insert(ABANDONED.to_owned(), format_abandoned(latest));
    })
    .await
}

/// Changes the properties of the main cursor. If there is none, creates one that knows no commit of any journal.
async fn change_main(
    ledger: &ManagedLedger,
    change: impl FnOnce(&mut Properties),
) -> Result<(), CursorError> {
    let name = match ledger.cursors().into_iter().find(is_main) {
        Some(main) => main.name,
        None => CursorKind::Transactions.unused_name(ledger, WRITERS)?,
    };
    let properties = cursor_properties([(WRITERS, String::new()), (TIME, "0".to_owned())]);
    let options = CursorOptions { properties, repair: true, ..CursorOptions::default() };
    let main = ledger.open_cursor(&name, options, || ()).await?;

    let mut properties = (*main.properties()).clone();
    change(&mut properties);
    main.set_properties(properties)?;
    main.close().await.map(drop)
}

/// Adds shards with the aborted transactions `ids`.
pub(crate) async fn store_aborted(ledger: &ManagedLedger, ids: &[u64]) -> Result<(), CursorError> {
    let last_ledger = ledger.ledger_sizes().last().map_or(i64::MAX, |(ledger, ..)| *ledger);

    for ids in ids.chunks(MAX_IDS_PER_WRITE) {
        let mut text = String::new();
        let mut previous = [0];
        for id in ids {
            rows::push(&mut text, &mut previous, [id.cast_signed()]);
        }

        let name = CursorKind::Transactions.unused_name(ledger, &ids[0].to_string())?;
        let properties = shard_properties(text, last_ledger);
        let options = CursorOptions { first: Position::LATEST, properties, ..CursorOptions::default() };
        let cursor = ledger.open_cursor(&name, options, || ()).await?;
        cursor.close().await?;
    }
    Ok(())
}
