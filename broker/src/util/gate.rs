//! How many messages of a producer are on their way, and whether more may come: one word decides.
//!
//! # Protocol
//! | step | from | to | by |
//! |---|---|---|---|
//! | `enter` | open | some messages more | the producer, before it is given to the ledger |
//! | `leave` | any | some messages less | whoever has told the producer what became of them |
//! | `hold` | any | the same, held | the producer, when there are too many |
//! | `leave` | held, half as many | not held: the producer is told to go on | whoever brings it there |
//! | `close` | open | closed, for good | whoever fences the producer, under the lock of the topic's producers |
//!
//! Who closes it learns whether messages are on their way; if so, who takes the last of them out learns that it was the last. So the end of a producer is seen once,
//! whichever comes later.
//!
//! # Orderings
//! | operation | ordering | pairs with | why |
//! |---|---|---|---|
//! | `leave` | `AcqRel` | itself | who finds all out sees what each of them has done, such as numbers that were noted |
//! | `enter` | Acquire | `close` | who is refused sees why |
//! | `close` | `AcqRel` | `enter`, `leave` | |
//! | `hold` | Relaxed | | a wish, which `leave` takes with the count |

use folio_sync::atomic::{AtomicU64, Ordering};
use folio_sync::step;

/// Nothing more comes.
const CLOSED: u64 = 1 << 63;
/// The producer waits until it is told to go on.
const PAUSED: u64 = 1 << 62;
const COUNT: u64 = PAUSED - 1;

#[derive(Debug, Default)]
pub(crate) struct Gate(AtomicU64);

/// What follows when a message is not on its way any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LeaveOutcome {
    /// It was the last one of a producer that is closed.
    pub(crate) drained: bool,
    /// The producer is to be told to go on.
    pub(crate) resumes: bool,
}

impl Gate {
    /// So many messages more are on their way; how many there are with them, or none if it is closed.
    #[inline]
    pub(crate) fn enter(&self, messages: u64) -> Option<u64> {
        // Relaxed: a first guess.
        let mut word = self.0.load(Ordering::Relaxed);
        loop {
            if word & CLOSED != 0 {
                // Acquire: the reason was written before.
                self.0.load(Ordering::Acquire);
                return None;
            }
            let entered =
                self.0.compare_exchange_weak(word, word + messages, Ordering::Acquire, Ordering::Relaxed);
            match step!("gate.enter", entered) {
                Ok(_) => return Some((word & COUNT) + messages),
                Err(now) => word = now,
            }
        }
    }

    /// So many are not any more; a producer that is held goes on with `resume_at`.
    #[inline]
    pub(crate) fn leave(&self, messages: u64, resume_at: u64) -> LeaveOutcome {
        let before = step!("gate.leave", self.0.fetch_sub(messages, Ordering::AcqRel));
        let count = (before & COUNT) - messages;
        let resumes = before & PAUSED != 0 && count <= resume_at && self.clear_paused();
        LeaveOutcome { drained: before & CLOSED != 0 && count == 0, resumes }
    }

    /// The producer is to wait until it is told to go on; false if it need not, since there are no more than so many already.
    pub(crate) fn pause(&self, resume_at: u64) -> bool {
        // Relaxed, as below: the count decides, which is in the same word.
        let word = step!("gate.hold", self.0.fetch_or(PAUSED, Ordering::Relaxed));
        // Who takes the wish back tells nobody; who finds it taken is told, or has been.
        word & COUNT > resume_at || !self.clear_paused()
    }

    /// Takes the wish to be told; whether it was there.
    fn clear_paused(&self) -> bool {
        self.0.fetch_and(!PAUSED, Ordering::Relaxed) & PAUSED != 0
    }

    /// Lets nothing more come; whether messages are on their way. None if it was closed before.
    pub(crate) fn close(&self) -> Option<bool> {
        let before = step!("gate.close", self.0.fetch_or(CLOSED, Ordering::AcqRel));
        (before & CLOSED == 0).then_some(before & COUNT != 0)
    }

    /// How many messages are on their way.
    pub(crate) fn count(&self) -> u64 {
        // Relaxed: a number.
        self.0.load(Ordering::Relaxed) & COUNT
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// P3: the last message that leaves a closed gate is told so, once, and a gate that is closed without any has nothing to wait for.
    #[test]
    fn the_last_one_out_of_a_closed_gate_is_told() {
        let gate = Gate::default();
        assert_eq!((gate.enter(1), gate.enter(1)), (Some(1), Some(2)));
        assert!(!gate.leave(1, 0).drained);
        assert_eq!((gate.close(), gate.close(), gate.enter(1)), (Some(true), None, None));
        assert!(gate.leave(1, 0).drained);
        assert_eq!((gate.count(), Gate::default().close()), (0, Some(false)));
    }

    /// P6: who is held is told to go on once, at half; who need not wait is not told.
    #[test]
    fn a_producer_that_is_held_goes_on_at_half() {
        let gate = Gate::default();
        assert_eq!(gate.enter(4), Some(4));
        assert!(gate.pause(2));
        assert_eq!([0; 4].map(|_| gate.leave(1, 2).resumes), [false, true, false, false]);
        assert!(gate.enter(1).is_some());
        assert!(!gate.pause(2), "there are few already");
        assert!(!gate.leave(1, 2).resumes);
    }
}
