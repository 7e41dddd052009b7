//! Shares a metadata store's [budget for cursor writes](crate::storage::MetadataLimits::with_cursor_budget).

use std::time::Duration;

use folio_sync::Mutex;
use folio_sync::time::Instant;

/// The bytes of each write that are not counted. A cursor without gaps or properties stays within them.
const FREE_BYTES: usize = 256;
/// The rate in bytes per second that each cursor gets even if others have used up the budget.
const GUARANTEED_RATE: u64 = 128;
/// How much unused budget is saved up.
const BURST: Duration = Duration::from_secs(4);
/// The longest delay, which also bounds how long an overload is remembered.
const MAX_DEBT: Duration = Duration::from_secs(600);

/// The budget of all cursors of a factory.
pub(crate) struct WriteBudget {
    bytes_per_second: u64,
    /// When the budget was last charged, and how long it then needed to fill up again.
    spent: Mutex<(Instant, Duration)>,
}

impl WriteBudget {
    pub(super) fn new(bytes_per_second: u64) -> Self {
        Self { bytes_per_second, spent: Mutex::new((Instant::from_nanos(0), Duration::ZERO)) }
    }

    /// Counts a write of `bytes`, and returns how long its cursor must wait before the next one.
    pub(super) fn charge(&self, bytes: usize, now: Instant) -> Duration {
        let bytes = bytes.saturating_sub(FREE_BYTES) as u64;
        let time_at = |rate: u64| Duration::from_micros(bytes.saturating_mul(1_000_000) / rate.max(1));
        let mut spent = self.spent.lock();
        let debt = spent.1.saturating_sub(now.since(spent.0)) + time_at(self.bytes_per_second);
        *spent = (now.max(spent.0), debt.min(BURST + MAX_DEBT));
        spent.1.saturating_sub(BURST).min(time_at(GUARANTEED_RATE))
    }
}

#[cfg(all(test, not(any(loom, shuttle))))]
mod tests {
    use super::*;

    #[test]
    fn large_cursors_share_the_budget_and_do_not_delay_small_ones() {
        let (budget, sizes) = (WriteBudget::new(100_000), [1_000_000, 1_000_000, 500_000, 300, 100]);
        let (mut due, mut writes) = ([0; 5], [0; 5]);
        for second in 0..1_000 {
            for cursor in 0..sizes.len() {
                if due[cursor] <= second {
                    let delay = budget.charge(sizes[cursor], Instant::from_nanos(second * 1_000_000_000));
                    (due[cursor], writes[cursor]) = (second + delay.as_secs().max(1), writes[cursor] + 1);
                }
            }
        }
        let total: usize = sizes.iter().zip(writes).map(|(size, writes)| size * writes).sum();
        assert!((90_000_000..105_000_000).contains(&total), "{total}");
        assert!(writes[..3].iter().all(|writes| *writes >= 35) && writes[3..] == [1_000; 2], "{writes:?}");
    }
}
