//! Settings of a managed ledger.

use std::fmt;
use std::time::Duration;

use folio_completer::Policy;
use folio_sync::{Arc, Executor};

use super::submit::Handover;
use crate::error::{ConfigError, MAX_QUEUED_LIMIT};

/// Settings of a managed ledger; what it was opened with never changes. What is cached, and for how long, is the
/// [`CacheManager`](folio_cache::CacheManager)'s business.
#[derive(Clone)]
pub struct LedgerOptions {
    /// On which thread reads complete; [`Policy::Affine`], the ledger's worker, by default.
    pub completion: Policy,
    /// Where inline completions go that are nested too deeply. Without one, rayon's global pool, if it has more than one thread, otherwise the
    /// ledger's worker.
    pub overflow: Option<Arc<dyn Executor>>,
    /// How appends go to the worker; at most 1,024 and 5 MiB with one submission by default.
    pub handover: Handover,
    /// How many appends may be queued for the worker, and as many more wait for a ledger, before they are rejected; 1,000,000 by default, at most 268,435,455, and not 0.
    pub max_queued: usize,
    /// A ledger with so many entries is full; 50,000 by default, and not 0. It is closed only when it is `min_roll_age` old, too: set that to zero for ledgers of just
    /// this size.
    pub max_entries_per_ledger: u64,
    /// A ledger with so many bytes of payload is full; 2 GiB by default, and not 0. The last entry may go beyond it.
    pub max_bytes_per_ledger: u64,
    /// A full ledger is not closed before it is so old; 10 minutes by default, 0 for at once. Meanwhile it goes on to grow.
    ///
    /// Two cases close a ledger sooner: it is consumed and the store is full, or it alone exceeds both 16 MiB and
    /// a `retention_bytes` greater than 0. A consumed ledger of 16 MiB that is not retained counts as full.
    pub min_roll_age: Duration,
    /// A ledger that has entries is closed when it is so old, or up to 5 % older, so that not all are at once; the age of one that is empty then counts anew. 4 hours by default. Not less than `min_roll_age`, and not 0.
    pub max_roll_age: Duration,
    /// How long a ledger is kept that no cursor needs, from when it was closed; 0 by default, and none for ever. It holds only as far as
    /// `retention_bytes` does: to keep by time alone set that one to none.
    pub retention_time: Option<Duration>,
    /// How many bytes of payload are kept, whether a cursor needs them or not; 0 by default, and none for all. What is beyond either of the two limits goes: to
    /// keep by bytes alone set `retention_time` to none. Only whole ledgers are deleted, so up to one ledger more is kept.
    pub retention_bytes: Option<u64>,
    /// How long the metadata store may take for a change, and the store for the close of a ledger; twice as long a new ledger may take, and four times as long an
    /// opening. So long a close waits for what is held up. 60 seconds by default, and not 0.
    pub metadata_timeout: Duration,
    /// How long the store may take for an append, before it counts as failed; none, the default, for as long as it likes. Not 0.
    pub append_timeout: Option<Duration>,
    /// How long a read may take; none, the default, for as long as it likes. Not 0. With it a read ends at the end of its ledger.
    pub read_timeout: Option<Duration>,
    /// How long a durable cursor rests after it was written, so that what is deleted meanwhile is written at once; 1 second by default, and 0 for not at all. Nothing that is
    /// deleted waits longer than that for its write. No ledger goes before what lets it go is written: a cursor rests no longer once one waits for that alone.
    pub cursor_interval: Duration,
    /// How many bytes there may be of what a durable cursor has deleted behind the first entry that is not; 16 MiB by default, at most some 4 GiB. Deleted entries beyond
    /// that, the farthest ones, are counted and come again after a restart.
    pub max_cursor_bytes: usize,
    /// Whether nothing is appended behind an entry that was refused, for whatever reason, until the owner says that it is [`ready`](crate::ManagedLedger::ready); false by
    /// default. Who gives several entries one after the other, and needs each or none of those behind it, needs this.
    pub stop_after_failure: bool,
    /// Whether the managed ledger is made if there is none; true by default.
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
            min_roll_age: Duration::from_secs(10 * 60),
            max_roll_age: Duration::from_secs(4 * 60 * 60),
            retention_time: Some(Duration::ZERO),
            retention_bytes: Some(0),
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
    /// Whether they can be.
    ///
    /// # Errors
    /// [`ConfigError`] with the first that cannot.
    pub fn validate(&self) -> Result<(), ConfigError> {
        if self.max_queued == 0 || self.max_queued > MAX_QUEUED_LIMIT {
            return Err(ConfigError::MaxQueued(self.max_queued));
        }
        if self.max_entries_per_ledger == 0 || self.max_bytes_per_ledger == 0 {
            return Err(ConfigError::NoRoom);
        }
        let (min, max) = (self.min_roll_age, self.max_roll_age);
        if max < min || max.is_zero() {
            return Err(ConfigError::RollAges { min, max });
        }
        let times = [Some(self.metadata_timeout), self.append_timeout, self.read_timeout];
        if times.contains(&Some(Duration::ZERO)) {
            return Err(ConfigError::NoTime);
        }
        Ok(())
    }
}

#[cfg(all(test, not(any(loom, shuttle))))]
mod tests {
    use super::*;

    /// 1.18: what a ledger is opened with unless it is told otherwise, and that it can be.
    #[test]
    fn defaults_are_those_of_a_broker_but_for_the_completion() {
        let options = LedgerOptions::default();
        assert_eq!(options.validate(), Ok(()));
        assert_eq!(options.completion, Policy::Affine);
        assert_eq!(options.handover, Handover::Batched { items: 1_024, bytes: 5 * 1_024 * 1_024 });
        let sizes = (options.max_entries_per_ledger, options.max_bytes_per_ledger);
        assert_eq!(sizes, (50_000, 2_048 * 1_024 * 1_024));
        let minutes = |minutes: u64| Duration::from_secs(60 * minutes);
        assert_eq!((options.min_roll_age, options.max_roll_age), (minutes(10), minutes(240)));
        assert_eq!((options.retention_time, options.retention_bytes), (Some(Duration::ZERO), Some(0)));
        assert_eq!(options.metadata_timeout, minutes(1));
        assert_eq!((options.append_timeout, options.read_timeout), (None, None));
        assert_eq!((options.cursor_interval, options.max_cursor_bytes), (Duration::from_secs(1), 16 << 20));
    }
    /// Whoever reads why an option cannot be, learns which, and what it was compared with.
    #[test]
    fn refused_options_are_named() {
        let text = |options: LedgerOptions| options.validate().expect_err("it is refused").to_string();
        let young = LedgerOptions { max_roll_age: Duration::from_secs(60), ..LedgerOptions::default() };
        assert_eq!(
            text(young),
            "max_roll_age is 60s: it is not 0, and not less than min_roll_age, which is 600s"
        );
        assert!(
            text(LedgerOptions { max_queued: 0, ..LedgerOptions::default() }).starts_with("max_queued is 0")
        );
        let full = LedgerOptions { max_entries_per_ledger: 0, ..LedgerOptions::default() };
        assert!(text(full).contains("max_entries_per_ledger"));
        let late = LedgerOptions { read_timeout: Some(Duration::ZERO), ..LedgerOptions::default() };
        assert!(text(late).contains("read_timeout"));
    }
}
