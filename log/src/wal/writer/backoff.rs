//! The delay before the writer repeats its own reads or a merge after a failure.

/// The first delay, in ticks.
const MIN_TICKS: u32 = 2;
/// The delay, in ticks, at which the doubling ends.
const MAX_TICKS: u32 = 300;

/// A delay that doubles while reads keep failing, because a bad sector can block the writer for seconds each time.
#[derive(Default)]
pub(super) struct Backoff {
    delay_ticks: u32,
    remaining_ticks: u32,
}

impl Backoff {
    /// Starts the next delay, unless one is running.
    pub(super) fn start(&mut self) {
        if !self.is_running() {
            self.delay_ticks = (2 * self.delay_ticks).clamp(MIN_TICKS, MAX_TICKS);
            self.remaining_ticks = self.delay_ticks;
        }
    }

    pub(super) fn is_running(&self) -> bool {
        self.remaining_ticks > 0
    }

    /// Counts a tick. Returns `true` if that ends the delay.
    pub(super) fn tick(&mut self) -> bool {
        if !self.is_running() {
            // Nothing has failed since the last delay.
            self.delay_ticks = 0;
            return false;
        }

        self.remaining_ticks -= 1;
        !self.is_running()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the length of the next delay, during which more reads fail.
    fn next_delay(backoff: &mut Backoff) -> u32 {
        let mut ticks = 0;
        loop {
            backoff.start();
            ticks += 1;
            if backoff.tick() {
                return ticks;
            }
        }
    }

    #[test]
    fn delay_doubles_up_to_its_limit() {
        let mut backoff = Backoff::default();
        let delays: Vec<_> = (0..10).map(|_| next_delay(&mut backoff)).collect();
        assert_eq!(delays, [2, 4, 8, 16, 32, 64, 128, 256, 300, 300]);
    }

    #[test]
    fn tick_without_a_failure_resets_the_delay() {
        let mut backoff = Backoff::default();
        assert_eq!(next_delay(&mut backoff), 2);
        assert_eq!(next_delay(&mut backoff), 4);

        assert!(!backoff.tick());
        assert_eq!(next_delay(&mut backoff), 2);
    }
}
