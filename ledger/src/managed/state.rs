//! The state machine of a managed ledger.

use std::fmt;

/// The state of a managed ledger.
///
/// | From | Event | To |
/// |---|---|---|
/// | `Opened` | The ledger reaches its size or age limit, or a write fails | `ClosingLedger` |
/// | `ClosingLedger` | In-flight writes finish, then closing the ledger succeeds or fails | `ClosedLedger` |
/// | `ClosedLedger` | The next ledger is requested | `CreatingLedger` |
/// | `CreatingLedger` | The ledger is created and added to the ledger list | `Opened` |
/// | `CreatingLedger` | Creation fails with appends pending | `WriteFailed` |
/// | `CreatingLedger` | Creation fails with no appends pending, or will be retried | `ClosedLedger` |
/// | `ClosedLedger` | Writes have failed in several consecutive ledgers | `WriteFailed` |
/// | `WriteFailed` | `resume_appends` is called | `ClosedLedger` |
/// | Any of the above | The managed ledger is terminated | `Terminated` |
/// | Any of the above, or `Terminated` | Another owner takes over | `Fenced` |
/// | Any of the above, or `Terminated` | The managed ledger is deleted | `FencedForDeletion` |
/// | Any | The managed ledger is closed | `Closed` |
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
#[repr(u8)]
pub enum LedgerState {
    /// The current ledger is open and accepts entries.
    Opened,
    /// The current ledger accepts no more entries, and is closed once its in-flight writes finish.
    ClosingLedger,
    /// No ledger is open.
    ///
    /// The next ledger is normally created immediately. After a failure, or if the store had no capacity for
    /// it during open, the next append creates it.
    ClosedLedger,
    /// The next ledger is being created. Appends wait for it.
    CreatingLedger,
    /// Writes failed repeatedly, or the next ledger could not be created. Appends fail until
    /// [`resume_appends`](crate::ManagedLedger::resume_appends) is called.
    WriteFailed,
    /// The managed ledger is terminated. It is readable but accepts no more entries.
    Terminated,
    /// The managed ledger is closed and can be reopened.
    Closed,
    /// Another owner has opened the managed ledger.
    Fenced,
    /// The managed ledger is being deleted or has been deleted.
    FencedForDeletion,
}

/// An event that may change the [`LedgerState`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StateEvent {
    /// The current ledger must roll over.
    Roll,
    /// The current ledger accepts no more entries and has no writes in flight.
    LedgerClosed,
    /// The next ledger is requested.
    Create,
    Created,
    /// The next ledger could not be created.
    CreateFailed {
        /// Whether appends are queued that do not wait for a retry.
        has_pending_appends: bool,
    },
    /// Writes failed in several consecutive ledgers.
    RetriesExhausted,
    /// The application called `resume_appends`.
    Resume,
    Terminate,
    Fence,
    Delete,
    Close,
}

impl LedgerState {
    const ALL: [Self; 9] = [
        Self::Opened,
        Self::ClosingLedger,
        Self::ClosedLedger,
        Self::CreatingLedger,
        Self::WriteFailed,
        Self::Terminated,
        Self::Closed,
        Self::Fenced,
        Self::FencedForDeletion,
    ];

    /// Returns the state after `event`, or `None` if the event has no effect in this state.
    ///
    /// This function defines all transitions.
    pub(crate) fn next_state(self, event: StateEvent) -> Option<Self> {
        let to = match (self, event) {
            (Self::Opened, StateEvent::Roll) => Self::ClosingLedger,
            (Self::ClosingLedger, StateEvent::LedgerClosed)
            | (Self::WriteFailed, StateEvent::Resume)
            | (Self::CreatingLedger, StateEvent::CreateFailed { has_pending_appends: false }) => {
                Self::ClosedLedger
            }
            (Self::ClosedLedger, StateEvent::Create) => Self::CreatingLedger,
            (Self::CreatingLedger, StateEvent::Created) => Self::Opened,
            (Self::CreatingLedger, StateEvent::CreateFailed { has_pending_appends: true })
            | (Self::ClosedLedger, StateEvent::RetriesExhausted) => Self::WriteFailed,
            (from, StateEvent::Terminate) if from.is_live() => Self::Terminated,
            (from, StateEvent::Fence) if from.is_live() || from == Self::Terminated => Self::Fenced,
            (from, StateEvent::Delete) if from.is_live() || from == Self::Terminated => {
                Self::FencedForDeletion
            }
            (from, StateEvent::Close) if from != Self::Closed => Self::Closed,
            _ => return None,
        };
        Some(to)
    }

    /// Returns `true` if appends are accepted or can be resumed.
    pub(crate) fn is_live(self) -> bool {
        self.accepts_appends() || self == Self::WriteFailed
    }

    /// Returns `true` if new appends are accepted.
    pub(crate) fn accepts_appends(self) -> bool {
        matches!(self, Self::Opened | Self::ClosingLedger | Self::ClosedLedger | Self::CreatingLedger)
    }

    /// The greatest discriminant of a state that allows reads.
    pub(crate) const LAST_READABLE: u8 = Self::Terminated as u8;

    /// Returns `true` if this state allows reads.
    pub(crate) fn is_readable(self) -> bool {
        self as u8 <= Self::LAST_READABLE
    }

    pub(crate) fn from_u8(discriminant: u8) -> Self {
        Self::ALL.get(usize::from(discriminant)).copied().unwrap_or(Self::Closed)
    }
}

impl fmt::Display for LedgerState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Opened => "opened",
            Self::ClosingLedger => "closing its last ledger",
            Self::ClosedLedger => "without an open ledger",
            Self::CreatingLedger => "creating its next ledger",
            Self::WriteFailed => "waiting after a failure",
            Self::Terminated => "terminated",
            Self::Closed => "closed",
            Self::Fenced => "fenced",
            Self::FencedForDeletion => "fenced for deletion",
        })
    }
}

#[cfg(all(test, not(any(loom, shuttle))))]
mod tests {
    use super::*;

    const EVENTS: [StateEvent; 12] = [
        StateEvent::Roll,
        StateEvent::LedgerClosed,
        StateEvent::Create,
        StateEvent::Created,
        StateEvent::CreateFailed { has_pending_appends: false },
        StateEvent::CreateFailed { has_pending_appends: true },
        StateEvent::RetriesExhausted,
        StateEvent::Resume,
        StateEvent::Terminate,
        StateEvent::Fence,
        StateEvent::Delete,
        StateEvent::Close,
    ];

    #[test]
    fn states_round_trip_through_u8_and_report_readability() {
        for state in LedgerState::ALL {
            assert_eq!(LedgerState::from_u8(state as u8), state);
            assert_eq!(state.is_readable(), state.is_live() || state == LedgerState::Terminated);
        }
    }

    /// No event makes a terminated, fenced or closed managed ledger writable again, and a roll does not close
    /// a ledger that is being created.
    #[test]
    fn final_states_never_become_writable() {
        for event in EVENTS {
            let after = LedgerState::Terminated.next_state(event);
            assert!(after.is_none_or(|state| !state.is_live()), "{event:?}");
            for ended in [LedgerState::Fenced, LedgerState::FencedForDeletion] {
                assert!(
                    matches!(ended.next_state(event), None | Some(LedgerState::Closed)),
                    "{ended}: {event:?}"
                );
            }
            assert_eq!(LedgerState::Closed.next_state(event), None, "{event:?}");
        }
        assert_eq!(LedgerState::CreatingLedger.next_state(StateEvent::Roll), None);
        assert_eq!(
            LedgerState::ClosingLedger.next_state(StateEvent::Roll),
            None,
            "repeated failures cause only one rollover"
        );
    }

    #[test]
    fn only_resume_makes_a_failed_ledger_writable() {
        for event in EVENTS {
            let after = LedgerState::WriteFailed.next_state(event);
            let is_live = after.is_some_and(LedgerState::is_live);
            assert_eq!(is_live, event == StateEvent::Resume, "{event:?}");
        }
    }
}
