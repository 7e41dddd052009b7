//! The limits on entries that no cursor needs.

use std::time::Duration;

use super::core::CursorRegistry;
use super::factory::LedgerFactory;
use super::options::LedgerOptions;
use crate::encoding::Properties;

/// The property in which a broker stores the policies of a topic.
pub const POLICIES_PROPERTY: &str = "folio.policies";

/// The limits that a server applies in place of those that are not set, once a managed ledger has a consumer.
#[derive(Clone, Copy, Debug)]
pub struct DefaultRetention {
    /// Stands for [`LedgerOptions::UNSET_RETENTION_TIME`].
    pub time: Duration,
    /// Stands for [`LedgerOptions::UNSET_RETENTION_BYTES`].
    pub bytes: u64,
    /// The kinds of [internal cursor](crate::INTERNAL_CURSOR_PROPERTY) that also count as consumers.
    pub consuming_kinds: &'static [&'static str],
    /// Whether a full store trims the consumed entries that only these limits retain.
    pub yields_to_full_store: bool,
}

/// Gives the managed ledgers that `factory` opens from now on a default retention. Only the first call has an effect.
pub fn set_default_retention(factory: &LedgerFactory, retention: DefaultRetention) {
    let _first = factory.default_retention().set(retention);
}

/// Returns what [`set_default_retention`] has set.
pub fn default_retention(factory: &LedgerFactory) -> Option<&DefaultRetention> {
    factory.default_retention().get()
}

/// A retention time and size. `u64::MAX` means no limit, which keeps the writer small.
#[derive(Clone, Copy)]
pub(crate) struct Retention {
    nanos: u64,
    bytes: u64,
    /// A limit that nobody has set applies only while a durable cursor consumes the entries.
    is_time_unset: bool,
    is_bytes_unset: bool,
}

impl Retention {
    pub(crate) const UNLIMITED: Self =
        Self { nanos: u64::MAX, bytes: u64::MAX, is_time_unset: false, is_bytes_unset: false };

    pub(crate) fn new(factory: &LedgerFactory, time: Option<Duration>, bytes: Option<u64>) -> Self {
        let is_time_unset = time == LedgerOptions::UNSET_RETENTION_TIME;
        let is_bytes_unset = bytes == LedgerOptions::UNSET_RETENTION_BYTES;
        let (default_time, default_bytes) = match default_retention(factory) {
            Some(default) => (Some(default.time), Some(default.bytes)),
            None if is_time_unset && is_bytes_unset => (Some(Duration::ZERO), None),
            None => (None, None),
        };

        let time = if is_time_unset { default_time } else { time };
        let bytes = if is_bytes_unset { default_bytes } else { bytes };
        let nanos = time.and_then(|time| u64::try_from(time.as_nanos()).ok());
        Self {
            nanos: nanos.unwrap_or(u64::MAX),
            bytes: bytes.unwrap_or(u64::MAX),
            is_time_unset,
            is_bytes_unset,
        }
    }

    /// Returns the retention of a managed ledger that is opened with `options` and has `properties`.
    pub(crate) fn at_open(factory: &LedgerFactory, options: &LedgerOptions, properties: &Properties) -> Self {
        let retention = Self::new(factory, options.retention_time, options.retention_bytes);

        // The policies of a topic may include a retention, which only a broker can read and apply.
        let has_policies = properties.get(POLICIES_PROPERTY).is_some_and(|policies| !policies.is_empty());
        if retention.is_unset() && has_policies { Self::UNLIMITED } else { retention }
    }

    /// Returns the limits that apply to a managed ledger with `cursors`.
    pub(crate) fn in_effect(self, factory: &LedgerFactory, cursors: &CursorRegistry) -> Self {
        let kinds = default_retention(factory).map_or_default(|default| default.consuming_kinds);
        if !self.is_time_unset && !self.is_bytes_unset || cursors.has_durable_consumer(kinds) {
            return self;
        }

        Self {
            nanos: if self.is_time_unset { u64::MAX } else { self.nanos },
            bytes: if self.is_bytes_unset { u64::MAX } else { self.bytes },
            ..self
        }
    }

    /// Returns `true` if neither limit is set.
    pub(crate) fn is_unset(self) -> bool {
        self.is_time_unset && self.is_bytes_unset
    }

    /// Returns `true` if neither limit is set, and none is [in effect](Self::in_effect) for lack of a consumer.
    pub(crate) fn awaits_consumer(self) -> bool {
        self.is_unset() && self.is_unlimited()
    }

    pub(crate) fn is_unlimited(self) -> bool {
        self.time().is_none() && self.bytes().is_none()
    }

    pub(crate) fn time(self) -> Option<Duration> {
        (self.nanos != u64::MAX).then(|| Duration::from_nanos(self.nanos))
    }

    pub(crate) fn bytes(self) -> Option<u64> {
        (self.bytes != u64::MAX).then_some(self.bytes)
    }
}
