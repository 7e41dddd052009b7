//! Wakes the dispatcher when a delayed entry becomes due.

use std::time::{Duration, UNIX_EPOCH};

use folio_sync::Arc;
use folio_sync::timers::TimerId;

use super::reader::Reader;
use super::{DELAY_DUE, DispatchState};
use crate::util::retry::{cancel, schedule};
use crate::util::time::millis;

/// The longest wait before the wall clock is read again. Timers do not follow its jumps.
const MAX_WAIT: Duration = Duration::from_secs(2);

/// The timer for the earliest delayed entry, with its deadline in milliseconds since the Unix epoch.
#[derive(Default)]
pub(super) struct DelayTimer(Option<(TimerId, u64)>);

impl DelayTimer {
    /// Sets the timer to `deadline_ms`, or cancels it for `None`. Does nothing if the deadline is unchanged.
    pub(super) fn set(&mut self, state: &DispatchState, deadline_ms: Option<u64>) {
        if self.0.map(|(_, current)| current) == deadline_ms {
            return;
        }
        if let Some((timer, _)) = self.0.take() {
            cancel(&*state.timers, timer);
        }
        let Some(deadline_ms) = deadline_ms else { return };
        let delay = Duration::from_millis(deadline_ms).saturating_sub(unix_time(state));
        let delay = delay.clamp(Duration::from_millis(1), MAX_WAIT);
        let notifier = Arc::clone(&state.notifier);
        let timer = schedule(&*state.timers, delay, move || notifier.notify(DELAY_DUE));
        self.0 = timer.map(|timer| (timer, deadline_ms));
    }

    pub(super) fn on_fired(&mut self) {
        self.0 = None;
    }
}

fn unix_time(state: &DispatchState) -> Duration {
    state.clock.wall().duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// Returns the delivery time of an encoded entry, in milliseconds since the Unix epoch, if it has one.
pub(crate) fn delivery_time_ms(payload: &[u8]) -> Option<u64> {
    let entry = folio_wire::Entry::parse_trusted(payload).ok()?;
    u64::try_from(entry.metadata.deliver_at_ms?).ok()
}

/// Returns `true` if the wall clock has reached `due_ms`.
pub(super) fn has_passed(reader: &Reader, due_ms: u64) -> bool {
    due_ms <= millis(unix_time(&reader.state))
}

/// Returns the latest delivery time that counts as due, in milliseconds since the Unix epoch.
pub(super) fn due_cutoff_ms(reader: &Reader) -> u64 {
    let tick = if reader.options.is_delay_strict { Duration::ZERO } else { reader.options.delay_tick };
    millis(unix_time(&reader.state)).saturating_add(millis(tick))
}
