//! Stores which acknowledgements of a subscription may be exchanged with other clusters.
//!
//! The state is in the cursor's properties. It changes before the cursor does, so no crash can leave an expiry or a
//! seek without its record.

use folio_ledger::{CursorError, Position, Properties};

use super::DispatchState;

const PREFIX: &str = "folio.replicated.";
const ENABLED: &str = "folio.replicated.enabled";

/// The stored state of a subscription that exchanges acknowledgements with other clusters.
///
/// The broker only maintains this state. The exchange is up to the transport, such as the Folio server.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SubscriptionReplication {
    /// Whether the subscription sends its acknowledgements. Otherwise it only receives those of others.
    pub is_enabled: bool,
    /// The first entry whose acknowledgement may be sent.
    ///
    /// Earlier entries may have predated the subscription, or have been passed by a policy, a skip or a seek.
    pub start: Position,
    /// The end of the log at the last seek backwards, or [`Position::EARLIEST`] if there was none.
    pub replay_end: Position,
    /// The transport's [notes](crate::Subscription::set_replication_notes).
    pub notes: String,
    /// The transport's [approval](crate::Subscription::set_replication_approval).
    pub approval: String,
}

impl SubscriptionReplication {
    /// Returns [`is_enabled`](Self::is_enabled) for the subscription whose cursor has `properties`.
    pub fn is_enabled_in(properties: &Properties) -> bool {
        properties.get(ENABLED).is_some_and(|value| value == "true")
    }

    fn stored(properties: &Properties) -> Option<Self> {
        let is_enabled = properties.get(ENABLED)? == "true";
        let get = |name| properties.get(&format!("{PREFIX}{name}"));
        let position = |name| get(name)?.parse().ok();

        Some(Self {
            is_enabled,
            start: position("start")?,
            replay_end: position("replay-end")?,
            notes: get("notes").cloned().unwrap_or_default(),
            approval: get("approval").cloned().unwrap_or_default(),
        })
    }

    fn encode(self) -> Properties {
        let values = [
            ("enabled", self.is_enabled.to_string()),
            ("start", self.start.to_string()),
            ("replay-end", self.replay_end.to_string()),
            ("notes", self.notes),
            ("approval", self.approval),
        ];
        values.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
    }
}

impl DispatchState {
    pub(crate) fn replication(&self) -> Option<SubscriptionReplication> {
        SubscriptionReplication::stored(&self.cursor.properties())
    }

    /// Gives the subscription a replication state, unless it has one.
    pub(crate) fn join_replication(&self) -> Result<(), CursorError> {
        let _changing = self.replication_lock.lock();
        if self.replication().is_some() {
            return Ok(());
        }

        let state = SubscriptionReplication {
            is_enabled: false,
            start: self.cursor.first_unacked(),
            replay_end: Position::EARLIEST,
            notes: String::new(),
            approval: String::new(),
        };
        self.cursor.set_properties_under(PREFIX, &state.encode())
    }

    /// Changes the replication state, if the subscription has one.
    pub(crate) fn update_replication(
        &self,
        change: impl FnOnce(&mut SubscriptionReplication),
    ) -> Result<(), CursorError> {
        let _changing = self.replication_lock.lock();
        let Some(stored) = self.replication() else { return Ok(()) };

        let mut changed = stored.clone();
        change(&mut changed);
        if changed == stored {
            return Ok(());
        }
        self.cursor.set_properties_under(PREFIX, &changed.encode())
    }

    /// Keeps the acknowledgements before `end` in this cluster. Call it before discarding unconsumed entries.
    pub(crate) fn exclude_from_replication(&self, end: Position) -> Result<(), CursorError> {
        self.update_replication(|state| {
            if end > self.cursor.first_unacked() {
                state.start = state.start.max(end.min(self.cursor.log_end()));
            }
        })
    }

    /// Skips `count` entries of the backlog, in this cluster only.
    pub(crate) fn skip_locally(&self, count: u64) -> Result<u64, CursorError> {
        let _changing = self.replication_lock.lock();
        let Some(mut state) = self.replication() else { return self.cursor.skip(count) };

        // Where the skip ends is known only afterwards, so the whole backlog is excluded until then.
        let count = count.min(self.cursor.backlog());
        let suspended = SubscriptionReplication { start: self.cursor.log_end(), ..state.clone() };
        self.cursor.set_properties_under(PREFIX, &suspended.encode())?;
        let skipped = self.cursor.skip(count)?;

        if skipped > 0 {
            state.start = state.start.max(self.cursor.first_unacked());
        }
        self.cursor.set_properties_under(PREFIX, &state.encode())?;
        Ok(skipped)
    }

    /// Records a seek to `position` that is about to begin.
    pub(crate) fn before_seek(&self, position: Position) -> Result<(), CursorError> {
        self.exclude_from_replication(position)?;
        self.update_replication(|state| {
            if position <= self.cursor.first_unacked() || self.cursor.is_deleted(position) {
                state.replay_end = self.cursor.log_end();
            }
        })
    }

    /// Records that a seek has made all entries from the cursor on unacknowledged.
    pub(crate) fn after_seek(&self) {
        // If this fails, the acknowledgements before the previous start stay in this cluster.
        let _stored =
            self.update_replication(|state| state.start = state.start.min(self.cursor.first_unacked()));
    }

    /// Returns the first entry that the cursor, or a compacted consumer, has not acknowledged.
    pub(crate) fn first_unconsumed(&self) -> Position {
        let in_log = self.cursor.first_unacked();
        if self.is_read_compacted() { in_log.min(self.first_unacked_compacted().0) } else { in_log }
    }
}
