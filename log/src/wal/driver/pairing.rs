//! Recognizing callers that follow each new value with a blocking append.
//!
//! That append commits the value too, so waking the store's thread for it only slows the caller down. While callers
//! keep doing this, the thread looks at the queue by the clock instead. A value that comes alone then waits for the
//! next look, which ends the polling.

use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// The wake-ups of this many pairs cost about as much as one value that waits for a poll.
const MIN_PAIRS: u64 = 32;

#[derive(Default)]
pub(super) struct Pairing {
    /// How often callers have committed queued changes, since the store's thread last had to.
    pairs: u64,
    /// The value of `pairs` when that thread last parked.
    seen_pairs: u64,
    is_polling: bool,
}

impl Pairing {
    pub(super) fn note_pair(&mut self) {
        self.pairs += 1;
    }

    /// Returns `true` if the store's thread will look at the queue soon without being woken.
    pub(super) fn is_polling(&self) -> bool {
        self.is_polling
    }

    /// Returns how long the store's thread may park, if it is to poll.
    pub(super) fn before_parking(&mut self) -> Option<Duration> {
        self.is_polling = self.pairs >= MIN_PAIRS && self.pairs > self.seen_pairs;
        self.seen_pairs = self.pairs;
        self.is_polling.then_some(POLL_INTERVAL)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn polling_needs_many_pairs_and_ends_without_a_new_one() {
        let mut pairing = Pairing::default();
        let polls_after = |pairs| {
            (0..pairs).for_each(|_| pairing.note_pair());
            let interval = pairing.before_parking();
            assert_eq!(pairing.is_polling(), interval.is_some());
            interval.is_some()
        };
        assert_eq!([MIN_PAIRS - 1, 1, 1, 0].map(polls_after), [false, true, true, false]);
    }
}
