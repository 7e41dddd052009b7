//! Counts each consumer's requests to subscribe, in periods that start with its first request.

use std::collections::HashMap;
use std::hash::{BuildHasher, Hash};
use std::time::{Duration, Instant};

/// The number of consumers at which the periods that have ended are dropped.
const MAX_WINDOWS: usize = 1 << 16;

/// The end of the current period and the requests in it, by the hash of a consumer's identity.
#[derive(Default)]
pub(super) struct Windows(HashMap<u64, (Instant, u32)>);

impl Windows {
    /// Counts a request, unless `consumer` has made `max` of them in its current period.
    pub(super) fn try_count(&mut self, consumer: impl Hash, max: u32, seconds: u32, now: Instant) -> bool {
        if self.0.len() >= MAX_WINDOWS {
            self.0.retain(|_, (end, _)| *end > now);
            // Starting all periods again bounds both the memory and the time per request.
            if self.0.len() >= MAX_WINDOWS / 2 {
                self.0.clear();
            }
        }
        // A changed rate starts a new period.
        let key = self.0.hasher().hash_one((consumer, max, seconds));
        let (end, count) = self.0.entry(key).or_insert((now, 0));
        if *end <= now {
            (*end, *count) = (now + Duration::from_secs(seconds.into()), 0);
        }
        *count = count.saturating_add(1);
        *count <= max
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_consumer_has_its_own_period() {
        let (mut windows, start) = (Windows::default(), Instant::now());
        for (consumer, second, is_counted) in [
            (1, 0, true),
            (1, 1, true),
            (2, 5, true),
            (1, 9, false),
            (2, 9, true),
            (1, 10, true),
            (2, 10, false),
        ] {
            let now = start + Duration::from_secs(second);
            assert_eq!(windows.try_count(consumer, 2, 10, now), is_counted, "{consumer} at {second}");
        }
    }

    #[test]
    fn memory_is_bounded() {
        let (mut windows, now) = (Windows::default(), Instant::now());
        assert!((0..=MAX_WINDOWS).all(|consumer| windows.try_count(consumer, 1, 10, now)));
        assert!(windows.0.len() <= MAX_WINDOWS);
    }
}
