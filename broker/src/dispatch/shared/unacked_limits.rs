//! Pauses reading while too many delivered messages are unacknowledged.

use crate::dispatch::DispatchState;
use crate::dispatch::reader::Reader;
use crate::dispatch::stalls::{BROKER_UNACKED, SUBSCRIPTION_UNACKED};

/// Applies the subscription's and the broker's `max_unacked` to one dispatcher.
#[derive(Default)]
pub(super) struct UnackedLimits {
    /// Set at the subscription's limit, and cleared below half of it.
    blocked_by_subscription: bool,
    blocked_by_broker: bool,
    /// This subscription's part of the broker-wide count. Always 0 if the broker has no limit.
    reported: u64,
}

impl UnackedLimits {
    /// Updates the broker-wide count with this subscription's `unacked` messages.
    pub(super) fn report(&mut self, state: &DispatchState, unacked: u64) {
        if let Some(limiter) = &state.unacked_limiter {
            limiter.update(std::mem::replace(&mut self.reported, unacked), unacked);
        }
    }

    /// Reports `unacked` and checks it against both limits.
    pub(super) fn update(&mut self, reader: &Reader, unacked: u64) {
        let state = &reader.state;
        self.report(state, unacked);
        if let Some(limiter) = &state.unacked_limiter {
            self.blocked_by_broker =
                limiter.block_if_over_limit(self.blocked_by_broker, unacked, &state.notifier);
        }
        let max = reader.options.max_unacked;
        let threshold = if self.blocked_by_subscription { max.div_ceil(2) } else { max };
        self.blocked_by_subscription = unacked >= threshold.max(1);
    }

    /// Makes the next [`update`](Self::update) compare with the subscription's whole limit, not half of it.
    pub(super) fn on_limit_changed(&mut self) {
        self.blocked_by_subscription = false;
    }

    /// Returns `true` if no new entries may be read. Replays are still allowed.
    pub(super) fn is_blocked(&self) -> bool {
        self.blocked_by_subscription || self.blocked_by_broker
    }

    /// Returns the flags of the limits that block reading.
    pub(super) fn pauses(&self) -> u64 {
        let flag = |is_set, flag| if is_set { flag } else { 0 };
        flag(self.blocked_by_subscription, SUBSCRIPTION_UNACKED)
            | flag(self.blocked_by_broker, BROKER_UNACKED)
    }

    /// Returns `true` if an acknowledgement could unblock this subscription or another one.
    pub(super) fn awaits_acks(&self) -> bool {
        self.is_blocked() || self.reported > 0
    }
}
