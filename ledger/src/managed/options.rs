//! Settings of a managed ledger.

use std::fmt;
use std::time::Duration;

use folio_completer::Policy;
use folio_sync::{Arc, Executor};

use super::submit::Handover;
use crate::error::{ConfigError, MAX_QUEUED_LIMIT};

/// Settings of a managed ledger. Only the [retention](crate::ManagedLedger::set_retention) can change while
/// it is open.
///
/// Caching is configured separately, on the [`CacheManager`](folio_cache::CacheManager).
#[derive(Clone)]
pub struct LedgerOptions {
    /// Selects the thread on which reads complete. Defaults to [`Policy::Affine`], the ledger's worker.
    pub completion: Policy,
    /// The executor for inline completions that are nested too deeply.
    ///
    /// Defaults to `None`, which uses rayon's global pool if it has more than one thread, and the ledger's
    /// worker otherwise.
    pub overflow: Option<Arc<dyn Executor>>,
    /// How appends are handed to the worker. Defaults to batches limited to 1,024 entries and 5 MiB.
    pub handover: Handover,
    /// The maximum number of appends queued for the worker. Further appends are rejected.
    ///
    /// The same limit applies separately to appends that are waiting to be sent to the store. Must be between
    /// 1 and 268,435,455. Defaults to 1,000,000.
    pub max_queued: usize,
    /// The number of entries at which a ledger is full. Must be greater than 0. Defaults to 50,000.
    ///
    /// A full ledger rolls over only after `min_roll_age`. Set that to 0 to make this a hard limit.
    pub max_entries_per_ledger: u64,
    /// The payload size, in bytes, at which a ledger is full. Must be greater than 0. Defaults to 2 GiB.
    ///
    /// The last entry may take the ledger over this size.
    pub max_bytes_per_ledger: u64,
    /// The minimum age at which a full ledger rolls over. Defaults to 10 minutes.
    ///
    /// Until then the ledger keeps growing. With 0, it rolls over as soon as it is full. A consumed ledger of
    /// at least 16 MiB that is not retained counts as full.
    ///
    /// A ledger rolls over sooner in three cases:
    /// - It is consumed, has 16 MiB and is a few seconds old, and no retention is set.
    /// - It is consumed, the store is full, and retention is limited.
    /// - It alone reaches both 16 MiB and `retention_bytes`, and neither retention limit is 0.
    pub min_roll_age: Duration,
    /// The age at which a non-empty ledger rolls over, even if it is not full.
    ///
    /// Up to 5% of jitter is added so that ledgers do not all roll over together. If the ledger is still
    /// empty, the timer restarts. Must be greater than 0 and at least `min_roll_age`. Defaults to 4 hours.
    pub max_roll_age: Duration,
    /// How long to retain a ledger that no cursor needs, measured from when it was closed.
    ///
    /// `None` means no time limit, and 0 retains nothing. Defaults to
    /// [`UNSET_RETENTION_TIME`](Self::UNSET_RETENTION_TIME). The crate's documentation describes what is
    /// [trimmed without a retention](crate#retention).
    pub retention_time: Option<Duration>,
    /// The number of most recent payload bytes to retain, whether or not a cursor needs them.
    ///
    /// `None` means no size limit, and 0 retains nothing. A ledger that no cursor needs is trimmed once it
    /// exceeds either retention limit. Only whole ledgers are trimmed, so up to one extra ledger is retained.
    /// Defaults to [`UNSET_RETENTION_BYTES`](Self::UNSET_RETENTION_BYTES).
    pub retention_bytes: Option<u64>,
    /// The timeout for a metadata update, and for closing a ledger in the log store.
    ///
    /// Creating a ledger may take twice as long, and opening the managed ledger four times as long. A close
    /// waits this long for pending operations, and as long again for cursor writes. Must be greater than 0.
    /// Defaults to 60 seconds.
    pub metadata_timeout: Duration,
    /// The time after which an in-flight write to the store counts as failed.
    ///
    /// Must be greater than 0. Defaults to `None`, which disables the timeout. When it is set, appends do not
    /// [wait out an outage](crate::storage::Capabilities::with_append_window).
    pub append_timeout: Option<Duration>,
    /// The timeout for a read. When it is set, a read does not continue past the end of a ledger.
    ///
    /// Must be greater than 0. Defaults to `None`, which disables the timeout.
    pub read_timeout: Option<Duration>,
    /// The delay after each write of a durable cursor, during which acknowledgements are collected for the
    /// next write.
    ///
    /// No acknowledgement is throttled for longer than this, unless the store's
    /// [budget](crate::storage::MetadataLimits::with_cursor_budget) is used up. A ledger is trimmed only once
    /// its acknowledgements are persisted, so the delay ends early if nothing else blocks a trim. Use 0 to
    /// disable throttling. Defaults to 1 second.
    pub cursor_interval: Duration,
    /// The maximum encoded size, in bytes, of a durable cursor's acknowledgements after its first
    /// unacknowledged entry.
    ///
    /// If they do not fit, those with the highest positions are not persisted. Their entries are counted in
    /// [`left_out_entries`](crate::LedgerStatistics::left_out_entries) and redelivered after a restart. The
    /// limit is capped at about 4 GiB, and at what the metadata store accepts [in one
    /// commit](crate::storage::MetadataLimits). Defaults to 16 MiB.
    pub max_cursor_bytes: usize,
    /// Whether appends keep failing after a failed one, until
    /// [`resume_appends`](crate::ManagedLedger::resume_appends) is called.
    ///
    /// Defaults to `false`, with which they [proceed once the caller has the
    /// error](crate::ManagedLedger#failed-appends).
    pub stop_after_failure: bool,
    /// Whether to create the managed ledger if it does not exist. Defaults to `true`.
    pub create: bool,
}

impl Default for LedgerOptions {
    fn default() -> Self {
        Self {
            completion: Policy::Affine,
            overflow: None,
            handover: Handover::default(),
            max_queued: 1_000_000,
            max_entries_per_ledger: 50_000,
            max_bytes_per_ledger: 2 << 30,
            min_roll_age: Duration::from_mins(10),
            max_roll_age: Duration::from_hours(4),
            retention_time: Self::UNSET_RETENTION_TIME,
            retention_bytes: Self::UNSET_RETENTION_BYTES,
            metadata_timeout: Duration::from_secs(60),
            append_timeout: None,
            read_timeout: None,
            cursor_interval: Duration::from_secs(1),
            max_cursor_bytes: 16 << 20,
            stop_after_failure: false,
            create: true,
        }
    }
}

impl fmt::Debug for LedgerOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LedgerOptions")
            .field("completion", &self.completion)
            .field("handover", &self.handover)
            .field("max_queued", &self.max_queued)
            .field("max_entries_per_ledger", &self.max_entries_per_ledger)
            .field("max_bytes_per_ledger", &self.max_bytes_per_ledger)
            .field("min_roll_age", &self.min_roll_age)
            .field("max_roll_age", &self.max_roll_age)
            .field("retention_time", &self.retention_time)
            .field("retention_bytes", &self.retention_bytes)
            .field("metadata_timeout", &self.metadata_timeout)
            .field("append_timeout", &self.append_timeout)
            .field("read_timeout", &self.read_timeout)
            .field("cursor_interval", &self.cursor_interval)
            .field("max_cursor_bytes", &self.max_cursor_bytes)
            .field("stop_after_failure", &self.stop_after_failure)
            .field("create", &self.create)
            .finish_non_exhaustive()
    }
}

impl LedgerOptions {
    /// The value of [`retention_time`](Self::retention_time) that stands for "not set".
    ///
    /// It is no limit if `retention_bytes` is set.
    pub const UNSET_RETENTION_TIME: Option<Duration> = Some(Duration::from_secs(u64::MAX - 1));

    /// The value of [`retention_bytes`](Self::retention_bytes) that stands for "not set".
    ///
    /// It is no limit if `retention_time` is set.
    pub const UNSET_RETENTION_BYTES: Option<u64> = Some(u64::MAX - 1);

    /// Returns the options with the default rollover replaced by one that suits an in-memory store.
    ///
    /// A ledger then rolls over at 16 MiB, so that a backlog frees its memory while it is consumed. Rollover
    /// settings that were changed from the defaults are kept.
    #[must_use]
    pub fn tuned_for_memory(self) -> Self {
        let rollover = |options: &Self| (options.min_roll_age, options.max_entries_per_ledger);
        let defaults = Self::default();
        if rollover(&self) != rollover(&defaults) {
            return self;
        }

        let has_default_size = self.max_bytes_per_ledger == defaults.max_bytes_per_ledger;
        Self {
            min_roll_age: Duration::ZERO,
            // Small entries take more memory than their payloads, so their number needs a limit too.
            max_entries_per_ledger: 250_000,
            max_bytes_per_ledger: if has_default_size { 16 << 20 } else { self.max_bytes_per_ledger },
            ..self
        }
    }

    /// Checks that the options are valid.
    ///
    /// # Errors
    /// Returns a [`ConfigError`] for the first invalid option.
    pub fn validate(&self) -> Result<(), ConfigError> {
        if self.max_queued == 0 || self.max_queued > MAX_QUEUED_LIMIT {
            return Err(ConfigError::MaxQueued(self.max_queued));
        }
        if self.max_entries_per_ledger == 0 || self.max_bytes_per_ledger == 0 {
            return Err(ConfigError::NoRoom);
        }

        let min = self.min_roll_age;
        let max = self.max_roll_age;
        if max < min || max.is_zero() {
            return Err(ConfigError::RollAges { min, max });
        }

        let timeouts = [Some(self.metadata_timeout), self.append_timeout, self.read_timeout];
        if timeouts.contains(&Some(Duration::ZERO)) {
            return Err(ConfigError::NoTime);
        }
        Ok(())
    }
}

#[cfg(all(test, not(any(loom, shuttle))))]
mod tests {
    use super::*;

    #[test]
    fn defaults_are_valid_and_have_the_documented_values() {
        let options = LedgerOptions::default();
        assert_eq!(options.validate(), Ok(()));
        assert_eq!(options.completion, Policy::Affine);
        assert_eq!(options.handover, Handover::Batched { items: 1_024, bytes: 5 * 1_024 * 1_024 });
        let sizes = (options.max_entries_per_ledger, options.max_bytes_per_ledger);
        assert_eq!(sizes, (50_000, 2_048 * 1_024 * 1_024));
        let minutes = |minutes: u64| Duration::from_secs(60 * minutes);
        assert_eq!((options.min_roll_age, options.max_roll_age), (minutes(10), minutes(240)));
        assert_eq!(options.retention_time, LedgerOptions::UNSET_RETENTION_TIME);
        assert_eq!(options.retention_bytes, LedgerOptions::UNSET_RETENTION_BYTES);
        assert_eq!(options.metadata_timeout, minutes(1));
        assert_eq!((options.append_timeout, options.read_timeout), (None, None));
        assert_eq!((options.cursor_interval, options.max_cursor_bytes), (Duration::from_secs(1), 16 << 20));
    }

    /// A validation error names the option and the value that it was compared with.
    #[test]
    fn validation_errors_name_the_option() {
        let text =
            |options: LedgerOptions| options.validate().expect_err("the options are invalid").to_string();
        let short_roll_age =
            LedgerOptions { max_roll_age: Duration::from_secs(60), ..LedgerOptions::default() };
        assert_eq!(
            text(short_roll_age),
            "`max_roll_age` must be greater than 0 and at least `min_roll_age` (600s), got 60s"
        );
        assert!(
            text(LedgerOptions { max_queued: 0, ..LedgerOptions::default() })
                .starts_with("`max_queued` must be between 1 and 268435455, got 0")
        );
        let zero_entries = LedgerOptions { max_entries_per_ledger: 0, ..LedgerOptions::default() };
        assert!(text(zero_entries).contains("max_entries_per_ledger"));
        let zero_timeout = LedgerOptions { read_timeout: Some(Duration::ZERO), ..LedgerOptions::default() };
        assert!(text(zero_timeout).contains("read_timeout"));
    }
}
