//! The limits on entries that no cursor needs.

use std::time::Duration;

use super::options::LedgerOptions;
use crate::encoding::Properties;

/// The property in which a broker stores the policies of a topic.
pub const POLICIES_PROPERTY: &str = "folio.policies";

/// A retention time and size. `u64::MAX` means no limit, which keeps the writer small.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Retention {
    nanos: u64,
    bytes: u64,
}

impl Retention {
    pub(crate) const UNLIMITED: Self = Self { nanos: u64::MAX, bytes: u64::MAX };

    /// Retains nothing that durable cursors have acknowledged, and everything while there is no such cursor.
    ///
    /// `new` gives this size to no other value.
    const UNSET: Self = Self { nanos: 0, bytes: u64::MAX - 1 };

    pub(crate) fn new(time: Option<Duration>, bytes: Option<u64>) -> Self {
        if time == LedgerOptions::UNSET_RETENTION_TIME && bytes == LedgerOptions::UNSET_RETENTION_BYTES {
            return Self::UNSET;
        }

        // The unset time is among those that do not fit.
        let nanos = time.and_then(|time| u64::try_from(time.as_nanos()).ok());
        let bytes = bytes.filter(|_| bytes != LedgerOptions::UNSET_RETENTION_BYTES);
        Self { nanos: nanos.unwrap_or(u64::MAX), bytes: bytes.unwrap_or(u64::MAX) }
    }

    /// Returns the retention of a managed ledger that is opened with `options` and has `properties`.
    pub(crate) fn at_open(options: &LedgerOptions, properties: &Properties) -> Self {
        let retention = Self::new(options.retention_time, options.retention_bytes);

        // The policies of a topic may include a retention, which only a broker can read and apply.
        let has_policies = properties.get(POLICIES_PROPERTY).is_some_and(|policies| !policies.is_empty());
        if retention.is_unset() && has_policies { Self::UNLIMITED } else { retention }
    }

    pub(crate) fn is_unset(self) -> bool {
        self == Self::UNSET
    }

    pub(crate) fn time(self) -> Option<Duration> {
        (self.nanos != u64::MAX).then(|| Duration::from_nanos(self.nanos))
    }

    pub(crate) fn bytes(self) -> Option<u64> {
        (self.bytes < Self::UNSET.bytes).then_some(self.bytes)
    }
}
