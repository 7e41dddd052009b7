//! Rolling the current ledger early once it is consumed, because only closed ledgers can be trimmed.

use std::time::Duration;

use folio_sync::timers::TimerId;
use folio_turn::Turn;

use super::LedgerWriter;
use crate::managed::retention::default_retention;
use crate::managed::state::{LedgerState, StateEvent};

/// A ledger of this size is worth rolling early, after `min_roll_age`, even if the store is not full.
const MIN_BYTES: u64 = 16 << 20;
/// Limits the rate of such rolls when `min_roll_age` is 0.
const MIN_DELAY: Duration = Duration::from_secs(1);
/// Without a retention, such a roll waits for no longer than this, whatever `min_roll_age` is.
const MAX_AGE_WITHOUT_RETENTION: Duration = Duration::from_secs(5);

/// The progress of the current ledger towards an early roll.
#[derive(Default)]
pub(super) struct ReclaimState {
    /// The ledger is rolled when all cursors have acknowledged the entries before this offset.
    pub(super) roll_at: Option<i64>,
    /// Stays set after it fires, so each ledger has at most one.
    timer: Option<TimerId>,
    /// Whether a cursor existed during this ledger, so that deleting the last one frees it too.
    had_cursor: bool,
}

impl LedgerWriter {
    /// Asks every managed ledger on the full store to give up its consumed entries.
    pub(super) fn on_store_full(&self) {
        self.factory.reclaim_space(&self.core, self.now());
    }

    /// Gives up all entries that neither a cursor nor the retention policy needs, because the store is full.
    pub(crate) fn free_space(&mut self, turn: &Turn<Self>) {
        if self.exceptions.as_mut().and_then(|exceptions| exceptions.reopen_grace.take()).is_some() {
            self.request_trim(turn);
        }
        if default_retention(&self.factory).is_some_and(|default| default.yields_to_full_store) {
            self.exceptions.get_or_insert_default().yielded_below = self.rollover.span.ledger + 1;
            self.request_trim(turn);
        }
        self.reclaim(turn);
    }

    /// Rolls the current ledger as soon as the entries that it now holds are consumed.
    pub(crate) fn reclaim(&mut self, turn: &Turn<Self>) {
        if !self.retention.is_unlimited() && self.confirmed > self.rollover.span.base {
            self.reclaim.get_or_insert_default().roll_at = Some(self.confirmed);
            self.request_trim(turn);
        }
    }

    /// Schedules [`reclaim`](Self::reclaim) if the current ledger is large and would not be retained.
    pub(super) fn schedule_reclaim(&mut self, turn: &Turn<Self>) {
        if self.sent_bytes < MIN_BYTES || self.reclaim.as_ref().is_some_and(|reclaim| reclaim.timer.is_some())
        {
            return;
        }

        if self.retention.time() == Some(Duration::ZERO) || self.retention.bytes() == Some(0) {
            let mut min_age = self.options.min_roll_age;
            if self.retention.is_unset() {
                min_age = min_age.min(MAX_AGE_WITHOUT_RETENTION);
            }

            let delay = min_age.saturating_sub(self.now().since(self.rollover.created_at));
            self.reclaim.get_or_insert_default().timer =
                self.set_timer(turn, delay.max(MIN_DELAY), Self::reclaim);
        }
    }

    /// Returns `true` if the current ledger alone exceeds `retention_bytes`.
    ///
    /// Retention keeps whole ledgers, so one that went on growing could fill the disk and never be trimmed.
    pub(super) fn exceeds_retention(&self) -> bool {
        self.sent_bytes >= MIN_BYTES
            && self.retention.bytes().is_some_and(|limit| (1..=self.sent_bytes).contains(&limit))
            && self.retention.time() != Some(Duration::ZERO)
    }

    /// Starts the rollover if the slowest cursor has reached `roll_at`.
    ///
    /// Entries do not count as consumed until a cursor has existed.
    pub(super) fn roll_if_consumed(&mut self, slowest: Option<i64>) {
        if slowest.is_some() {
            self.reclaim.get_or_insert_default().had_cursor = true;
        }

        let Some(reclaim) = &self.reclaim else { return };
        let is_consumed = |offset| slowest.map_or(reclaim.had_cursor, |slowest| offset <= slowest);
        if self.state == LedgerState::Opened && reclaim.roll_at.is_some_and(is_consumed) {
            self.transition(StateEvent::Roll);
        }
    }

    pub(super) fn cancel_reclaim(&mut self) {
        let mut timer = self.reclaim.take().and_then(|reclaim| reclaim.timer);
        self.cancel_timer(&mut timer);
    }
}
