//! Applies the holds of committed transactions to a subscription that no broker has open.

use std::collections::BTreeSet;

use folio_ledger::{CursorError, ManagedCursor, ManagedLedger, Position};

use super::hold::Hold;
use super::release::ignore_missing;
use crate::util::mask;

/// Acknowledges the messages of the holds `texts` in `subscription`, which is created if necessary.
///
/// Skips the holds that are for an earlier topic with the same name, and a subscription that is damaged.
pub(crate) async fn acknowledge_stored(
    ledger: &ManagedLedger,
    subscription: &str,
    texts: &BTreeSet<String>,
) -> Result<(), CursorError> {
    let ledger_ids: BTreeSet<_> = ledger.ledger_sizes().into_iter().map(|(id, ..)| id).collect();
    let is_for_topic = |hold: &Hold| {
        let last = hold.bounds().map(|(_, last)| last).max(hold.before);
        last.is_some_and(|Position { ledger, .. }| ledger_ids.contains(&ledger))
    };
    let holds: Vec<_> = texts.iter().filter_map(|text| Hold::parse(text)).filter(is_for_topic).collect();
    if holds.is_empty() {
        return Ok(());
    }

    let cursor = match ledger.durable_cursor(subscription).await {
        Err(CursorError::Damaged { .. } | CursorError::Version { .. }) => return Ok(()),
        opened => opened?,
    };
    for hold in &holds {
        acknowledge(&cursor, hold)?;
    }
    cursor.close().await.map(drop)
}

fn acknowledge(cursor: &ManagedCursor, hold: &Hold) -> Result<(), CursorError> {
    if let Some(before) = hold.before {
        ignore_missing(cursor.mark_delete(before))?;
    }
    for (&position, held) in &hold.batches {
        ignore_missing(
            cursor.delete_batch_indexes(position, &mask::complement(&held.mask, held.batch_size)),
        )?;
    }
    hold.entries().try_for_each(|position| ignore_missing(cursor.delete([position])))
}
