//! Pauses a topic's writes while its replicator lacks CPU time, as its dispatchers do.
//!
//! A remote that is slow for any other reason builds a backlog instead, and so does one that is catching up.

use folio_ledger::{ManagedCursor, WritePause};
use folio_sync::time::Instant;

use crate::backlog::{PAUSE_ABOVE, TAIL_ENTRIES, TAILING_PERIOD};

/// Decides when a replicator pauses its topic's writes.
#[derive(Default)]
pub(super) enum Priority {
    /// The replicator has not been at the tail recently.
    #[default]
    CatchingUp,
    /// Everything is read, and the next entry wakes the replicator.
    Waiting,
    Tailing {
        at_tail: Instant,
        pause: Option<WritePause>,
    },
}

impl Priority {
    /// Starts or ends the pause while entries are unread. Returns `true` if it started.
    pub(super) fn update(&mut self, cursor: &ManagedCursor, now: Instant, needs_cpu: bool) -> bool {
        let unread = cursor.unread();
        if unread <= TAIL_ENTRIES || matches!(self, Self::Waiting) {
            *self = Self::Tailing { at_tail: now, pause: None };
        }
        match self {
            Self::Tailing { at_tail, .. } if now.since(*at_tail) > TAILING_PERIOD => *self = Self::CatchingUp,
            Self::Tailing { pause, .. } if !needs_cpu => *pause = None,
            Self::Tailing { pause: pause @ None, .. } if unread > PAUSE_ABOVE => {
                *pause = Some(cursor.pause_writes());
                return true;
            }
            _ => {}
        }
        false
    }
}
