//! Counts a process's writes to the metadata store against its share of etcd's quota.
//!
//! etcd keeps each version of a key until it compacts its history, which takes up to ten minutes with the recommended
//! setting. The budget of all brokers together is a 2,048th of the quota each second. Those ten minutes, the savings
//! and the debt at which transactions wait then amount to less than 40% of the quota.

use std::time::Duration;

use folio_ledger::storage::Change;
use folio_sync::Mutex;
use tokio::time::Instant;

/// The time in which the cluster may write as much as the quota.
const SECONDS_PER_QUOTA: u64 = 2_048;
/// How much unused budget is saved up.
const SAVINGS: Duration = Duration::from_secs(30);
/// The highest debt, which bounds how long a cursor waits, and how long an overload is remembered.
const MAX_DEBT: Duration = Duration::from_secs(600);
/// What etcd stores for each version besides its key and value: the prefix, revisions, and the page's index.
const VERSION_BYTES: usize = 80;

pub(super) struct HistoryBudget {
    quota_bytes: u64,
    /// The time at which all that has been written will have been earned.
    earned_at: Mutex<Instant>,
}

impl HistoryBudget {
    pub(super) fn new(quota_bytes: u64) -> Self {
        Self { quota_bytes, earned_at: Mutex::new(Instant::now()) }
    }

    /// Counts a commit by one of `processes` that share the quota.
    pub(super) fn charge(&self, changes: &[Change], processes: usize) {
        // A deletion is mostly a mere condition, and otherwise frees more than it takes.
        let values =
            changes.iter().filter_map(|change| Some(change.key.len() + change.value.as_ref()?.len()));
        let bytes: usize = values.map(|bytes| bytes + VERSION_BYTES).sum();

        let share = u128::from(self.quota_bytes).max(1);
        let micros =
            bytes as u128 * processes.max(1) as u128 * u128::from(SECONDS_PER_QUOTA) * 1_000_000 / share;
        let cost = Duration::from_micros(micros.try_into().unwrap_or(u64::MAX)).min(SAVINGS + MAX_DEBT);

        let now = Instant::now();
        let mut earned_at = self.earned_at.lock();
        *earned_at = (now.max(*earned_at) + cost).min(now + SAVINGS + MAX_DEBT);
    }

    /// See [`MetadataStore::write_debt`](folio_ledger::storage::MetadataStore::write_debt).
    pub(super) fn debt(&self) -> Duration {
        self.earned_at.lock().duration_since(Instant::now()).saturating_sub(SAVINGS)
    }
}

#[cfg(test)]
mod tests {
    use folio_ledger::storage::Expected;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn debt_is_what_exceeds_the_savings_of_a_process() {
        let budget = HistoryBudget::new(2_048_000);
        let change = |value| Change { key: "k".to_owned(), expected: Expected::Any, value };
        let second_of_budget = [change(Some(vec![0; 999 - VERSION_BYTES].into())), change(None)];

        budget.charge(&second_of_budget, 30);
        assert_eq!(budget.debt(), Duration::ZERO);
        budget.charge(&second_of_budget, 5);
        assert_eq!(budget.debt(), Duration::from_secs(5));
        tokio::time::sleep(Duration::from_secs(2)).await;
        assert_eq!(budget.debt(), Duration::from_secs(3));

        budget.charge(&second_of_budget, 10_000);
        assert_eq!(budget.debt(), MAX_DEBT);
    }
}
