//! Gives a dispatcher priority over new publishes while it is what keeps its consumers behind.
//!
//! Before a read for which consumers have permits, the dispatcher pauses the topic's writes if more than
//! [`PAUSE_ABOVE`] entries are unread, unless:
//!
//! - it has not been at the tail for [`TAILING_PERIOD`], so the subscription is catching up;
//! - it has spent over nine tenths of the time since then waiting for consumers, so they are slow;
//! - the callbacks of the last delivery took longer than its own work, so they are slow too.
//!
//! The pause ends when one of these applies, at the tail, when permits run out, or after [`MAX_PAUSE`].

use std::time::Duration;

use folio_ledger::WritePause;
use folio_sync::time::Instant;

use super::DispatchState;

/// Number of unread entries above which a pause starts.
const PAUSE_ABOVE: u64 = 8_192;
/// Maximum number of unread entries that counts as being at the tail.
const TAIL_ENTRIES: u64 = PAUSE_ABOVE / 4;
/// Time away from the tail after which a subscription counts as catching up.
const TAILING_PERIOD: Duration = Duration::from_secs(1);
/// Maximum duration of a pause, which also applies if the dispatcher's thread is blocked.
const MAX_PAUSE: Duration = Duration::from_millis(50);

/// Decides when a dispatcher pauses its topic's writes.
pub(super) enum DispatchPriority {
    /// The subscription has not been at the tail recently.
    CatchingUp,
    /// Everything is read, and the next entry wakes the dispatcher.
    Waiting,
    Tailing(Tailing),
}

/// The timings of a subscription that was recently at the tail.
pub(super) struct Tailing {
    at_tail: Instant,
    /// Time spent idle with unread entries since `at_tail`, up to `idle_since`.
    waited: Duration,
    idle_since: Option<Instant>,
    /// When the current read started, if the subscription was behind then.
    read_at: Option<Instant>,
    /// Whether the last delivery was timed, and its callbacks were no slower than the dispatcher.
    has_fast_callbacks: bool,
    pause: Option<WritePause>,
}

impl Tailing {
    fn new(at_tail: Instant) -> Self {
        Self {
            at_tail,
            waited: Duration::ZERO,
            idle_since: None,
            read_at: None,
            has_fast_callbacks: false,
            pause: None,
        }
    }
}

impl DispatchPriority {
    /// Starts or ends the pause before a read of new entries.
    pub(super) fn before_read(&mut self, state: &DispatchState) {
        let (unread, now) = (state.cursor.unread(), state.clock.now());
        if unread <= TAIL_ENTRIES || matches!(self, Self::Waiting) {
            *self = Self::Tailing(Tailing::new(now));
        }
        let Self::Tailing(tailing) = self else { return };
        let elapsed = now.since(tailing.at_tail);
        if elapsed > TAILING_PERIOD {
            *self = Self::CatchingUp;
            return;
        }
        tailing.waited += tailing.idle_since.take().map_or(Duration::ZERO, |since| now.since(since));
        tailing.read_at = (unread > TAIL_ENTRIES).then_some(now);
        if !tailing.has_fast_callbacks || tailing.waited * 10 > elapsed * 9 {
            tailing.pause = None;
        } else if tailing.pause.is_none() && unread > PAUSE_ABOVE {
            state.counters.write_pauses.add(1);
            tailing.pause = Some(state.cursor.pause_writes(MAX_PAUSE));
        }
    }

    /// Runs `deliver`, which calls the consumers, and compares its duration with the time since the read.
    pub(super) fn time_delivery<R>(&mut self, state: &DispatchState, deliver: impl FnOnce() -> R) -> R {
        let Self::Tailing(tailing) = self else { return deliver() };
        let Some(read_at) = tailing.read_at.take() else { return deliver() };
        let start = state.clock.now();
        let result = deliver();
        tailing.has_fast_callbacks = state.clock.now().since(start) <= start.since(read_at);
        result
    }

    /// Ends the pause, because there is nothing to read or the consumers cannot take new entries.
    pub(super) fn on_idle(&mut self, state: &DispatchState) {
        if state.cursor.unread() == 0 {
            *self = Self::Waiting;
            return;
        }
        if matches!(self, Self::Waiting) {
            *self = Self::Tailing(Tailing::new(state.clock.now()));
        }
        if let Self::Tailing(tailing) = self {
            tailing.pause = None;
            tailing.idle_since.get_or_insert_with(|| state.clock.now());
        }
    }

    /// Ends the pause, because the dispatcher does something other than reading new entries.
    pub(super) fn end_pause(&mut self) {
        if let Self::Tailing(tailing) = self {
            tailing.pause = None;
        }
    }
}
