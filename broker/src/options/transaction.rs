//! The limits on transactions.

use std::time::Duration;

/// The limits on the transactions that a broker begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TransactionOptions {
    /// The longest timeout that a transaction may have. Defaults to 24 hours.
    pub max_timeout: Duration,
    /// The maximum number of open transactions, or 0 for no limit, which is the default.
    pub max_open: usize,
}

impl Default for TransactionOptions {
    fn default() -> Self {
        Self { max_timeout: Duration::from_hours(24), max_open: 0 }
    }
}
