//! Converts a resolved scenario to [`Settings`] and validates it.

use std::fmt::Display;
use std::ops::RangeInclusive;
use std::time::Duration;

use folio_broker::PayloadFormat;

use super::{
    Acknowledge, BrokerSettings, Completion, Consumers, ExtraSettings, Fault, Handover, Keys, Producers,
    Restarts, Settings, Storage, WarmUp,
};
use crate::kind::Sharing;
use crate::payload;
use crate::scenario::{Node, ScenarioError, Value, unit};

/// Maximum entries per in-memory ledger, so that a trimmed ledger's memory is reused while still CPU-cached.
const LEDGER_ENTRIES_IN_MEMORY: u64 = 10_000;
/// Maximum number of keys, which bounds the memory used for per-key state.
const MOST_KEYS: u32 = 16_000_000;
const MOST_THREADS: usize = 64;
const MOST_SECONDS: f64 = 1e6;

/// Typed access to the settings of a scenario.
struct Look<'a>(&'a Node);

impl Look<'_> {
    fn node(&self, path: &str) -> Result<&Node, ScenarioError> {
        self.0.get(path).ok_or_else(|| self.0.origin.wrong(format!("missing setting `{path}`")))
    }

    fn wrong(&self, path: &str, why: &str) -> ScenarioError {
        match self.node(path) {
            Ok(node) => node.origin.wrong(format!("`{path}` {why}")),
            Err(error) => error,
        }
    }

    /// Returns an error that states the `expected` and the actual value of a setting.
    fn invalid(&self, path: &str, expected: &str) -> ScenarioError {
        match self.node(path) {
            Ok(node) => {
                let typed = node.typed.as_deref().unwrap_or_default();
                let quote = if matches!(node.value, Value::Text(_)) { "\"" } else { "" };
                self.wrong(path, &format!("must be {expected}, got {quote}{}{quote}", typed.escape_debug()))
            }
            Err(error) => error,
        }
    }

    fn whole<T: TryFrom<i64> + PartialOrd + Display>(
        &self,
        path: &str,
        range: RangeInclusive<T>,
    ) -> Result<T, ScenarioError> {
        let value =
            if let Value::Whole(value) = self.node(path)?.value { T::try_from(value).ok() } else { None };
        value.filter(|value| range.contains(value)).ok_or_else(|| {
            self.invalid(path, &format!("an integer from {} to {}{}", range.start(), range.end(), unit(path)))
        })
    }

    fn seconds(&self, path: &str) -> Result<Duration, ScenarioError> {
        let value = if let Value::Number(value) = self.node(path)?.value { value } else { f64::NAN };
        if (0.0..=MOST_SECONDS).contains(&value) {
            return Ok(Duration::from_secs_f64(value));
        }
        Err(self.invalid(path, &format!("from 0 to {MOST_SECONDS} seconds")))
    }

    fn flag(&self, path: &str) -> Result<bool, ScenarioError> {
        Ok(self.node(path)?.value == Value::Flag(true))
    }

    fn text(&self, path: &str) -> Result<&str, ScenarioError> {
        Ok(if let Value::Text(text) = &self.node(path)?.value { text } else { "" })
    }

    fn one_of<T: Copy>(&self, path: &str, known: &[(&str, T)]) -> Result<T, ScenarioError> {
        let text = self.text(path)?;
        let found = known.iter().find(|(name, _)| *name == text);
        found.map(|(_, value)| *value).ok_or_else(|| {
            let names: Vec<_> = known.iter().map(|(name, _)| *name).collect();
            self.invalid(path, &format!("one of [{}]", names.join(", ")))
        })
    }
}

impl ExtraSettings {
    /// Reads the extra settings of a resolved scenario and checks them against `settings`.
    pub(crate) fn read(scenario: &Node, settings: &Settings) -> Result<Self, ScenarioError> {
        let look = Look(scenario);
        let formats = [("entries", PayloadFormat::Entries), ("raw", PayloadFormat::Raw)];
        let extra = Self {
            format: look.one_of("broker.format", &formats)?,
            sync_probe: look.flag("syncProbe")?,
            replicate: look.flag("broker.replicate")?,
        };
        extra.conflict(settings).map_or(Ok(extra), |(path, why)| Err(look.wrong(path, why)))
    }
}

impl Settings {
    /// Returns the validated settings of a scenario that has been merged with the defaults.
    pub(crate) fn read(scenario: &Node) -> Result<Self, ScenarioError> {
        let look = Look(scenario);
        let most_messages = 1_000_000_000_u64;
        let some = |number: u64| (number > 0).then_some(number);
        let settings = Self {
            description: look.text("description")?.to_owned(),
            messages: some(look.whole("messages", 0..=most_messages)?),
            seconds: Some(look.seconds("seconds")?).filter(|time| !time.is_zero()),
            rate: some(look.whole("rate", 0..=most_messages)?),
            timeout: look.seconds("timeoutSeconds")?,
            patience: look.seconds("patienceSeconds")?,
            seed: look.whole("seed", 0..=i64::MAX.cast_unsigned())?,
            topics: look.whole("topics", 1..=100_000)?,
            payload_bytes: look.whole("payloadBytes", payload::LEAST..=4 << 20)?,
            producers: Self::producers(&look)?,
            keys: Self::keys(&look)?,
            consumers: Self::consumers(&look)?,
            restarts: Self::restarts(&look)?,
            warm_up: Self::warm_up(&look)?,
            broker: Self::broker(&look)?,
            allocations: look.flag("allocations")?,
            fault: look.one_of(
                "fault",
                &[
                    ("none", None),
                    ("duplicate", Some(Fault::Duplicate)),
                    ("swap", Some(Fault::Swap)),
                    ("loss", Some(Fault::Loss)),
                    ("corruption", Some(Fault::Corruption)),
                    ("stall", Some(Fault::Stall)),
                ],
            )?,
        };
        settings.check(&look)?;
        Ok(settings)
    }

    fn producers(look: &Look<'_>) -> Result<Producers, ScenarioError> {
        let count = look.whole("producers.count", 1..=100_000)?;
        let outstanding = look.whole("producers.outstanding", 1..=65_536)?;
        let all = look.whole("producers.allOutstanding", 0..=u32::MAX)?;
        let threads = look.whole("producers.threads", 1..=MOST_THREADS)?;
        if threads > count as usize {
            return Err(look.invalid("producers.threads", &format!("at most `producers.count` ({count})")));
        }
        let all_outstanding = if all == 0 { u32::MAX } else { all };
        if (all_outstanding as usize) < threads {
            return Err(look.invalid("producers.allOutstanding", "0 or at least `producers.threads`"));
        }
        let unread = look.whole("producers.unread", 0..=i64::MAX.cast_unsigned())?;
        let batch = look.whole("producers.batch", 1..=65_536)?;
        Ok(Producers { count, outstanding, all_outstanding, unread, batch, threads })
    }

    fn keys(look: &Look<'_>) -> Result<Keys, ScenarioError> {
        let count: u32 = look.whole("keys.count", 1..=MOST_KEYS)?;
        if look.one_of("keys.are", &[("own", false), ("devices", true)])? {
            let threads: u32 = look.whole("producers.threads", 1..=64)?;
            if count < threads {
                return Err(look.invalid("keys.count", &format!("at least `producers.threads` ({threads})")));
            }
            return Ok(Keys::Devices(count));
        }
        let producers: u32 = look.whole("producers.count", 1..=100_000)?;
        if count < producers {
            return Err(look.invalid("keys.count", &format!("at least `producers.count` ({producers})")));
        }
        Ok(Keys::Own(count / producers))
    }

    fn consumers(look: &Look<'_>) -> Result<Consumers, ScenarioError> {
        let sharing = look.one_of("consumers.kind", &Sharing::NAMES)?;
        let acknowledge = look.one_of(
            "consumers.acknowledge",
            &[
                ("together", Acknowledge::Together),
                ("each", Acknowledge::Each),
                ("cumulative", Acknowledge::Cumulative),
            ],
        )?;
        if acknowledge == Acknowledge::Cumulative && !sharing.gives_all_to_one() {
            return Err(look.wrong(
                "consumers.acknowledge",
                "cannot be cumulative for a shared or key-shared subscription",
            ));
        }
        let count = look.whole("consumers.count", 1..=65_536)?;
        if sharing == Sharing::Exclusive && count > 1 {
            return Err(look.wrong("consumers.count", "must be 1 for an exclusive subscription"));
        }
        let applications = look.whole("consumers.applications", 1..=1_000)?;
        let watermarks = (
            look.whole("consumers.highWatermark", 0..=1 << 30)?,
            look.whole("consumers.lowWatermark", 0..=1 << 30)?,
        );
        if watermarks.1 > watermarks.0 {
            return Err(look.invalid("consumers.lowWatermark", "at most `consumers.highWatermark`"));
        }
        Ok(Consumers {
            applications,
            count,
            sharing,
            receive_queue: look.whole("consumers.receiveQueue", 1..=1_000_000)?,
            acknowledge,
            is_durable: look.flag("consumers.durable")?,
            after: look.whole("consumers.after", 0..=1_000_000_000)?,
            watermarks,
            slow: look.whole("consumers.slow", 0..=count)?,
            slow_applications: look.whole("consumers.slowApplications", 0..=applications)?,
            slow_for: Duration::from_micros(look.whole("consumers.slowMicros", 0..=1_000_000)?),
            threads: look.whole("consumers.threads", 1..=MOST_THREADS)?,
        })
    }

    fn restarts(look: &Look<'_>) -> Result<Option<Restarts>, ScenarioError> {
        let every = look.seconds("restarts.everySeconds")?;
        let fraction =
            if let Value::Number(fraction) = look.node("restarts.fraction")?.value { fraction } else { -1.0 };
        if !(0.0..=1.0).contains(&fraction) {
            return Err(look.invalid("restarts.fraction", "from 0 to 1"));
        }
        Ok((!every.is_zero() && fraction > 0.0).then_some(Restarts { every, fraction }))
    }

    fn warm_up(look: &Look<'_>) -> Result<WarmUp, ScenarioError> {
        let rounds = look.whole("warmUp.rounds", 0..=1_000)?;
        let messages = look.whole("warmUp.messages", 0..=1_000_000_000_u64)?;
        let seconds = look.seconds("warmUp.seconds")?;
        let rate: u64 = look.whole("rate", 0..=1_000_000_000)?;
        let delay = look.seconds("warmUp.delaySeconds")?;
        let messages = match (messages, seconds.is_zero()) {
            (messages, true) => messages,
            (0, false) if rate == 0 => return Err(look.wrong("warmUp.seconds", "requires a nonzero `rate`")),
            (0, false) => messages_in(rate, seconds),
            _ => return Err(look.wrong("warmUp.seconds", "cannot be combined with `warmUp.messages`")),
        };
        if rounds > 0 && messages == 0 {
            return Err(look.wrong("warmUp.rounds", "requires `warmUp.messages` or `warmUp.seconds`"));
        }
        Ok(WarmUp { rounds, messages, delay })
    }

    fn broker(look: &Look<'_>) -> Result<BrokerSettings, ScenarioError> {
        let storages =
            [("synced", Storage::Synced), ("written", Storage::Written), ("memory", Storage::Memory)];
        let storage = look.one_of("broker.storage", &storages)?;
        let most = (storage == Storage::Memory).then_some(LEDGER_ENTRIES_IN_MEMORY);
        let ledger_entries = look.whole("broker.ledgerEntries", 0..=i64::MAX.cast_unsigned())?;
        let wanted = Some(ledger_entries).filter(|entries| *entries > 0);
        let folder = look.text("broker.folder")?;
        Ok(BrokerSettings {
            storage,
            folder: (!folder.is_empty()).then(|| folder.into()),
            ledger_entries: wanted.into_iter().chain(most).min(),
            deduplication: look.flag("broker.deduplication")?,
            completion: look.one_of(
                "broker.completion",
                &[("inline", Completion::Inline), ("affine", Completion::Affine)],
            )?,
            handover: look
                .one_of("broker.handover", &[("batched", Handover::Batched), ("single", Handover::Single)])?,
            cache: look.whole("broker.cache", 0..=1_u64 << 20)? << 20,
            threads: look.whole("broker.threads", 1..=MOST_THREADS)?,
        })
    }

    /// Checks the constraints between settings.
    fn check(&self, look: &Look<'_>) -> Result<(), ScenarioError> {
        if self.messages.is_none() && self.seconds.is_none() {
            return Err(look.wrong("messages", "or `seconds` must be greater than 0"));
        }
        if self.patience.is_zero() {
            return Err(look.wrong("patienceSeconds", "must be greater than 0"));
        }
        if self.timeout.is_zero() {
            return Err(look.wrong("timeoutSeconds", "must be greater than 0"));
        }
        let least = self.least_time();
        if self.timeout <= least {
            let why = format!(
                "must exceed the minimum run time of {:.1} s for {}",
                least.as_secs_f64(),
                self.least_time_causes()
            );
            return Err(look.wrong("timeoutSeconds", &why));
        }
        if let Some(fault) = self.fault {
            let needs = u64::from(fault.needs());
            let first = self.messages.unwrap_or(0).div_ceil(self.producers.threads as u64);
            if first < needs
                || u64::from(self.producers.outstanding.min(self.producers.all_outstanding)) < needs
            {
                let why = format!(
                    "requires the first producer thread's share of `messages`, `producers.outstanding` and a \
                     nonzero `producers.allOutstanding` each to be at least {needs}"
                );
                return Err(look.wrong("fault", &why));
            }
        }
        if self.consumers.after > self.messages.unwrap_or(u64::MAX) {
            return Err(look.invalid("consumers.after", "at most `messages`"));
        }
        if self.consumers.after > 0 && (self.producers.unread > 0 || self.warm_up.rounds > 0) {
            let why = "requires `producers.unread` and `warmUp.rounds` to be 0";
            return Err(look.wrong("consumers.after", why));
        }
        Ok(())
    }

    /// Returns a description of the settings that determine [`Self::least_time`].
    fn least_time_causes(&self) -> String {
        let Some(rate) = self.rate else { return "`warmUp.rounds` and `warmUp.delaySeconds`".to_owned() };
        let messages = self.messages.map(|messages| format!("`messages` ({messages}) at `rate` ({rate}/s)"));
        let seconds = self.seconds.map(|time| format!("`seconds` ({})", time.as_secs_f64()));
        let limits: Vec<_> = messages.into_iter().chain(seconds).collect();
        let warm_up = if self.warm_up.rounds > 0 { ", plus `warmUp`" } else { "" };
        format!("{}{warm_up}", limits.join(", limited by "))
    }

    /// Returns the minimum duration of the run, given its rate limit and warm-up.
    fn least_time(&self) -> Duration {
        let Some(rate) = self.rate else { return self.warm_up.delay * self.warm_up.rounds };
        #[expect(clippy::cast_precision_loss, reason = "millisecond precision is sufficient")]
        let takes = |messages: u64| Duration::from_secs_f64(messages as f64 / rate as f64);
        let sending = self.messages.map_or(Duration::MAX, takes).min(self.seconds.unwrap_or(Duration::MAX));
        let round = takes(self.warm_up.messages).saturating_add(self.warm_up.delay);
        sending.saturating_add(round.saturating_mul(self.warm_up.rounds))
    }
}

#[expect(
    clippy::cast_precision_loss,
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "an approximate message count is sufficient"
)]
fn messages_in(rate: u64, time: Duration) -> u64 {
    (rate as f64 * time.as_secs_f64()).round() as u64
}
