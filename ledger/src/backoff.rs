//! The delays between retries, for the broker, the cluster and the server.

use std::time::Duration;

/// An exponential backoff between an initial and a maximum delay.
#[derive(Clone, Copy, Debug)]
pub struct Backoff {
    initial: Duration,
    max: Duration,
    next: Duration,
}

impl Backoff {
    /// Creates a backoff whose first delay is `initial`.
    pub const fn new(initial: Duration, max: Duration) -> Self {
        Self { initial, max, next: initial }
    }

    /// Returns the current delay, and doubles the next one up to the maximum.
    pub fn next_delay(&mut self) -> Duration {
        let next = self.next;
        self.next = next.saturating_mul(2).min(self.max);
        next
    }

    /// Halves the next delay, but not below the initial delay.
    pub fn halve(&mut self) {
        self.next = (self.next / 2).max(self.initial);
    }

    /// Resets the next delay to the initial delay.
    pub fn reset(&mut self) {
        self.next = self.initial;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_doubles_up_to_its_maximum_and_halves_on_success() {
        let seconds = Duration::from_secs;
        let mut backoff = Backoff::new(seconds(15), seconds(60));
        let mut delays = |count| (0..count).map(|_| backoff.next_delay().as_secs()).collect::<Vec<_>>();
        assert_eq!(delays(5), [15, 30, 60, 60, 60]);
        backoff.halve();
        assert_eq!(backoff.next_delay(), seconds(30));
        (0..5).for_each(|_| backoff.halve());
        assert_eq!(backoff.next_delay(), seconds(15));
        backoff.reset();
        assert_eq!(backoff.next_delay(), seconds(15));
        assert_eq!(Backoff::new(Duration::MAX, Duration::MAX).next_delay(), Duration::MAX);
    }
}
