//! What state a managed ledger is in, and what leads from one to another.

use std::fmt;

/// The state of a managed ledger.
///
/// | from | by | to |
/// |---|---|---|
/// | `Opened` | it is full or old, or a write failed | `ClosingLedger` |
/// | `ClosingLedger` | all that was sent is settled, and the store has closed the ledger or cannot | `ClosedLedger` |
/// | `ClosedLedger` | the next ledger is asked for | `CreatingLedger` |
/// | `CreatingLedger` | it is made and in the list | `Opened` |
/// | `CreatingLedger` | it could not be | `WriteFailed` if appends wait, else `ClosedLedger` |
/// | `ClosedLedger` | writes fail in one ledger after another | `WriteFailed` |
/// | `WriteFailed` | its owner says that it is ready | `ClosedLedger` |
/// | any of these | it is terminated | `Terminated` |
/// | any of these, `Terminated` | another owner has come | `Fenced` |
/// | any of these, `Terminated` | it is deleted | `FencedForDeletion` |
/// | any | it is closed | `Closed` |
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
#[repr(u8)]
pub enum LedgerState {
    /// Entries are appended.
    Opened,
    /// The last ledger takes no more; what was sent is being settled, then it is closed.
    ClosingLedger,
    /// No ledger is open. The next is made at once; or when something is appended, after a failure, and if the store had no room for another one as it was opened.
    ClosedLedger,
    /// The next ledger is being made. Appends wait for it.
    CreatingLedger,
    /// Writes failed, and no other ledger could be had. Appends fail until the owner says that it is ready.
    WriteFailed,
    /// It has an end. It can be read.
    Terminated,
    /// It is closed, and can be opened again.
    Closed,
    /// Another owner has it.
    Fenced,
    /// It is being deleted, or is.
    FencedForDeletion,
}

/// What happens to a managed ledger.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StateEvent {
    /// The open ledger is not to take more.
    Roll,
    /// It takes no more, and what was sent to it is settled.
    LedgerClosed,
    /// Another one is asked for.
    Create,
    Created,
    /// There is none; whether appends wait for it.
    CreateFailed {
        has_pending_appends: bool,
    },
    /// Writes failed in one ledger after another.
    RetriesExhausted,
    /// Its owner has done what is to be done after a failure.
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

    /// The state that this leads to, if it does anything: all transitions are here.
    pub(crate) fn next_state(self, cause: StateEvent) -> Option<Self> {
        let to = match (self, cause) {
            (Self::Opened, StateEvent::Roll) => Self::ClosingLedger,
            (Self::ClosingLedger, StateEvent::LedgerClosed) | (Self::WriteFailed, StateEvent::Resume) => {
                Self::ClosedLedger
            }
            (Self::ClosedLedger, StateEvent::Create) => Self::CreatingLedger,
            (Self::CreatingLedger, StateEvent::Created) => Self::Opened,
            (Self::CreatingLedger, StateEvent::CreateFailed { has_pending_appends: false }) => {
                Self::ClosedLedger
            }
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

    /// Whether entries are appended, or may be again.
    pub(crate) fn is_live(self) -> bool {
        self.accepts_appends() || self == Self::WriteFailed
    }

    /// Whether an entry that is given now may be appended.
    pub(crate) fn accepts_appends(self) -> bool {
        matches!(self, Self::Opened | Self::ClosingLedger | Self::ClosedLedger | Self::CreatingLedger)
    }

    /// Up to this number it can be read.
    pub(crate) const LAST_READABLE: u8 = Self::Terminated as u8;

    /// Whether it can be read.
    pub(crate) fn is_readable(self) -> bool {
        self as u8 <= Self::LAST_READABLE
    }

    pub(crate) fn from_u8(number: u8) -> Self {
        Self::ALL.get(usize::from(number)).copied().unwrap_or(Self::Closed)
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

    const CAUSES: [StateEvent; 12] = [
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
    fn numbers_are_the_states_own() {
        for state in LedgerState::ALL {
            assert_eq!(LedgerState::from_u8(state as u8), state);
            assert_eq!(state.is_readable(), state.is_live() || state == LedgerState::Terminated);
        }
    }

    /// I46, bug 35, bug 44: nothing leads out of `Terminated` to where entries are appended, and a ledger that is being made is not closed by a roll.
    #[test]
    fn what_ends_a_ledger_is_absorbing() {
        for cause in CAUSES {
            let after = LedgerState::Terminated.next_state(cause);
            assert!(after.is_none_or(|state| !state.is_live()), "{cause:?}");
            for ended in [LedgerState::Fenced, LedgerState::FencedForDeletion] {
                assert!(
                    matches!(ended.next_state(cause), None | Some(LedgerState::Closed)),
                    "{ended}: {cause:?}"
                );
            }
            assert_eq!(LedgerState::Closed.next_state(cause), None, "{cause:?}");
        }
        assert_eq!(LedgerState::CreatingLedger.next_state(StateEvent::Roll), None);
        assert_eq!(
            LedgerState::ClosingLedger.next_state(StateEvent::Roll),
            None,
            "several failures are one roll"
        );
    }

    /// I44: only its owner leads a ledger out of the state after a failure.
    #[test]
    fn a_failure_is_left_by_the_owner_alone() {
        for cause in CAUSES {
            let after = LedgerState::WriteFailed.next_state(cause);
            let is_live = after.is_some_and(LedgerState::is_live);
            assert_eq!(is_live, cause == StateEvent::Resume, "{cause:?}");
        }
    }
}
