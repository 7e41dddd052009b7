//! The cursor properties that persist a subscription's [`Progress`].
//!
//! | Property | Value |
//! |---|---|
//! | `folio.compacted` | The first unacknowledged position, and then ` used` once a compacted consumer has attached |
//! | `folio.compacted.acked` | The [ranges](Ranges::encode) that are acknowledged out of order |
//! | `folio.compacted.batches` | `POSITION/MASK` for each partly acknowledged batch. Set bits are unacknowledged. |
//! | `folio.compacted.indexes` | `original` once the consumers are known to need no renumbering |
//! | `folio.compacted.sought` | `POSITION/CLIENT` for each client that has sought a message by its ID |
//!
//! Spaces separate the items of a value, and a property without items is left out.

use std::fmt::Write as _;

use folio_ledger::{Position, Properties};

use super::progress::Progress;
use super::ranges::Ranges;
use super::state::Tracking;
use crate::dispatch::batches::{ClientId, Selection};
use crate::dispatch::{DispatchState, subscription_event};
use crate::util::mask;

pub(super) const PROPERTY: &str = "folio.compacted";
const ACKED: &str = ".acked";
const BATCHES: &str = ".batches";
const INDEXES: &str = ".indexes";
const SOUGHT: &str = ".sought";
const USED: &str = " used";

/// The share of the cursor's properties that the ranges and the batches may take.
const MAX_ACK_BYTES: usize = 16 << 10;

/// Returns the cursor property of a new subscription of a compacted topic that starts at `start`.
pub(crate) fn start_property(start: Position) -> Option<(String, String)> {
    (start != Position::LATEST).then(|| (PROPERTY.to_owned(), start.to_string()))
}

/// Parses a list of `POSITION/VALUE`.
fn parse_items<T>(text: &str, parse_value: impl Fn(&str) -> Option<T>) -> Option<Vec<(Position, T)>> {
    let parse_item = |item: &str| {
        let (position, value) = item.split_once('/')?;
        Some((position.parse().ok()?, parse_value(value)?))
    };
    text.split_whitespace().map(parse_item).collect()
}

/// Returns the text of the partly acknowledged batches that fit into `max_bytes`, and the first that does not.
fn encode_batches(progress: &Progress, max_bytes: usize) -> (String, Option<Position>) {
    let mut text = String::new();
    for position in &progress.partly_acked {
        let Selection::Only(unacked) = progress.unacked(*position) else { continue };
        let item = format!(" {position}/{}", mask::Hex(&unacked));
        if text.len() + item.len() > max_bytes {
            return (text, Some(*position));
        }
        text.push_str(&item);
    }
    (text, None)
}

impl Tracking {
    /// Returns the stored state, or `None` if a property is damaged.
    fn parse(properties: &Properties, first_unacked: Position) -> Option<Self> {
        let value = |suffix: &str| properties.get(&format!("{PROPERTY}{suffix}")).map_or("", String::as_str);
        let text = value("");
        let position = text.strip_suffix(USED).unwrap_or(text).parse().ok()?;

        let mut progress = Progress::requested(position, first_unacked);
        progress.uses_ack_sets = !value(INDEXES).is_empty();
        progress.acked = Ranges::parse(value(ACKED))?;
        for (position, unacked) in parse_items(value(BATCHES), mask::parse)? {
            progress.ack_indexes(position, &Selection::from_delivery(unacked));
        }

        let sought = parse_items(value(SOUGHT), |client| client.parse().ok().map(ClientId))?;
        Some(Self { progress: Some(progress), is_used: text.ends_with(USED), sought, ..Self::default() })
    }
}

impl DispatchState {
    /// Loads the progress from the cursor's properties, if it has any.
    pub(crate) fn load_progress(&self) {
        let properties = self.cursor.properties();
        if properties.contains_key(PROPERTY) {
            self.load_tracking(&properties);
        }
        self.load_dense_bound(&properties);
    }

    fn load_tracking(&self, properties: &Properties) {
        let first_unacked = self.cursor.first_unacked();
        let mut loaded = Tracking::parse(properties, first_unacked).unwrap_or_else(|| {
            subscription_event!(warn, self, "compacted progress is damaged; all values are redelivered");
            let progress = Progress::requested(Position::EARLIEST, first_unacked);
            Tracking { progress: Some(progress), is_used: true, ..Tracking::default() }
        });

        loaded.progress = loaded.progress.map(|progress| self.resumed(progress));
        loaded.is_stored = true;
        if loaded.is_used {
            loaded.copied_before = Some(self.log_end_at_open());
        }
        *self.tracking() = loaded;
    }

    /// Replaces the properties. If this fails, the cursor is closed or being reset, and entries are at worst redelivered.
    pub(super) fn store_progress(&self, tracking: &mut Tracking) {
        let Some(progress) = &tracking.progress else { return };
        let position = format!("{}{}", progress.first_unacked(), if tracking.is_used { USED } else { "" });
        let indexes = if progress.uses_ack_sets { "original" } else { "" };
        let mut sought = String::new();
        for (position, client) in &tracking.sought {
            let _infallible = write!(sought, " {position}/{}", client.0);
        }

        // The subscription's other properties may leave less space.
        for max_bytes in [MAX_ACK_BYTES, MAX_ACK_BYTES / 8, 0] {
            let (acked, unstored_range) = progress.acked.encode(max_bytes);
            let (batches, unstored_batch) = encode_batches(progress, max_bytes - acked.len());
            tracking.unstored_from = unstored_range.into_iter().chain(unstored_batch).min();

            let values = [
                ("", position.clone()),
                (ACKED, acked),
                (BATCHES, batches),
                (INDEXES, indexes.to_owned()),
                (SOUGHT, sought.clone()),
            ];
            let present = values.into_iter().filter(|(_, value)| !value.is_empty());
            let properties = present.map(|(suffix, value)| (suffix.to_owned(), value)).collect();
            if self.cursor.set_properties_under(PROPERTY, &properties).is_ok() {
                tracking.is_stored = true;
                return;
            }
        }
        tracking.unstored_from = Some(Position::EARLIEST);
    }

    /// Returns `true` if compacted consumers have made acknowledgements that neither the cursor nor its properties have.
    pub(crate) fn has_unstored_progress(&self) -> bool {
        let unstored_from = self.compacted.get().and_then(|tracking| tracking.lock().unstored_from);
        unstored_from.is_some_and(|position| position < self.cursor.first_unacked())
    }
}
