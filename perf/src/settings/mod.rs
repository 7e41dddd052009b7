//! The validated settings of a scenario.
//!
//! `folio perf show defaults` prints the YAML name, default and limits of each setting.

mod read;

use std::path::PathBuf;
use std::time::Duration;

use folio_broker::PayloadFormat;

use crate::kind::Sharing;

/// The thread on which reads complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Completion {
    /// The thread that has the result, which is the caller's on a cache hit.
    Inline,
    /// The ledger's worker thread.
    Affine,
}

/// How appends are submitted to the ledger's worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Handover {
    /// One job carries many appends.
    Batched,
    /// Each append is a separate job.
    Single,
}

/// Where messages are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Storage {
    /// In memory, without persistence.
    Memory,
    /// In files. An acknowledged append survives a process crash.
    Written,
    /// In synced files. An acknowledged append survives a power loss.
    Synced,
}

/// A fault to inject, to test delivery verification.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Publishes one message twice, halfway through the run.
    Duplicate,
    /// Swaps two messages of one key, halfway through the run.
    Swap,
    /// Drops the last message instead of publishing it.
    Loss,
    /// Flips a bit in one message, halfway through the run.
    Corruption,
    /// Stalls the first consumer, halfway through the run.
    Stall,
}

/// How keys are assigned to messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keys {
    /// Each producer owns this many keys and picks one at random for each entry.
    Own(u32),
    /// This many devices each have one key and at most one message in flight, sent through any producer.
    Devices(u32),
}

/// How consumers acknowledge messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Acknowledge {
    /// Individually, with one call per received batch.
    Together,
    /// Individually, with one call per message.
    Each,
    /// Cumulatively, up to the last message of each received batch.
    Cumulative,
}

/// Producer settings.
#[derive(Clone, Copy, Debug)]
pub struct Producers {
    /// Number of producer clients. Defaults to 500.
    pub count: u32,
    /// Maximum in-flight messages per producer. Defaults to 40.
    pub outstanding: u32,
    /// Maximum in-flight messages across all producers. Defaults to `u32::MAX`.
    pub all_outstanding: u32,
    /// Producers pause while a subscription has more unread entries than this; 0 disables the limit. Defaults
    /// to 0. A run with a limit has no keep-up verdict.
    pub unread: u64,
    /// Maximum messages per entry. All messages of an entry have the same key. Defaults to 1.
    pub batch: u32,
    /// Number of producer threads. Defaults to 1.
    pub threads: usize,
}

/// Subscription and consumer settings.
#[derive(Clone, Copy, Debug)]
pub struct Consumers {
    /// Number of applications, each with one subscription on every topic. Defaults to 1.
    pub applications: usize,
    /// Number of consumers per subscription. Defaults to 1.
    pub count: usize,
    /// The subscription type. Defaults to [`Sharing::Exclusive`].
    pub sharing: Sharing,
    /// Size of each consumer's receive queue, in message permits. Defaults to 1,000.
    pub receive_queue: u32,
    /// The acknowledgement mode. Defaults to [`Acknowledge::Together`].
    pub acknowledge: Acknowledge,
    /// Whether subscriptions are durable. Defaults to `true`.
    pub is_durable: bool,
    /// Number of messages to store before consumers start. Defaults to 0.
    pub after: u64,
    /// The `(high, low)` watermarks of a consumer's buffer, in bytes.
    ///
    /// A consumer becomes unwritable above `high` and writable again at `low`. Defaults to `(0, 0)`, which
    /// disables the limit.
    pub watermarks: (usize, usize),
    /// Number of slow consumers per subscription. Defaults to 0.
    pub slow: usize,
    /// Number of applications whose consumers are all slow. Defaults to 0.
    pub slow_applications: usize,
    /// A slow consumer's processing time per message. Defaults to zero.
    pub slow_for: Duration,
    /// Number of consumer threads. Slow consumers share one additional thread. Defaults to 1.
    pub threads: usize,
}

/// Settings for periodically disconnecting and reconnecting consumers.
#[derive(Clone, Copy, Debug)]
pub struct Restarts {
    /// The interval between restarts.
    pub every: Duration,
    /// Fraction of each subscription's consumers to restart at a time, rounded up. Defaults to 0.1.
    pub fraction: f64,
}

/// Settings for warm-up rounds, which are verified but not measured.
#[derive(Clone, Copy, Debug)]
pub struct WarmUp {
    /// Number of rounds. Defaults to 0.
    pub rounds: u32,
    /// Number of messages per round. Must be greater than 0 if `rounds` is.
    pub messages: u64,
    /// Idle time after each round. Defaults to zero.
    pub delay: Duration,
}

/// Broker and storage settings.
#[derive(Clone, Debug)]
pub struct BrokerSettings {
    /// Where messages are stored. Defaults to [`Storage::Synced`].
    pub storage: Storage,
    /// An existing directory in which to create the run's temporary data directory.
    ///
    /// Defaults to `None`, which uses the system's temporary directory.
    pub folder: Option<PathBuf>,
    /// Maximum entries per ledger, or `None` for the default rollover policy.
    ///
    /// Defaults to `None` for file storage. For in-memory storage, the default and maximum is 10,000.
    pub ledger_entries: Option<u64>,
    /// Whether the broker deduplicates messages by sequence ID. Defaults to `false`.
    pub deduplication: bool,
    /// The thread on which reads complete. Defaults to [`Completion::Inline`].
    pub completion: Completion,
    /// How appends are submitted to the ledger's worker. Defaults to [`Handover::Batched`].
    pub handover: Handover,
    /// Size of the entry cache in bytes; 0 disables it. Defaults to 256 MiB.
    pub cache: u64,
    /// Number of threads in each of the ledger and dispatcher pools. Defaults to 1.
    pub threads: usize,
}

/// The workload and broker configuration of a run.
#[derive(Clone, Debug)]
pub struct Settings {
    /// A one-line description of the scenario.
    pub description: String,
    /// Number of messages to send after warm-up, or `None` for no limit. Defaults to 1,000,000.
    pub messages: Option<u64>,
    /// Maximum time to send for after warm-up. Defaults to `None`, for no limit.
    pub seconds: Option<Duration>,
    /// Total publish rate, in messages per second. Defaults to `None`, for no limit.
    pub rate: Option<u64>,
    /// The run is aborted after this time, including warm-up. Defaults to 480 seconds.
    pub timeout: Duration,
    /// The run is aborted if no message is stored or delivered for this long. Defaults to 20 seconds.
    pub patience: Duration,
    /// Seed for the random choice of keys and producers. Defaults to 1.
    pub seed: u64,
    /// Number of topics. Defaults to 1.
    pub topics: usize,
    /// Message size in bytes, from 36 to 4 MiB. Defaults to 128.
    pub payload_bytes: usize,
    /// Producer settings.
    pub producers: Producers,
    /// How keys are assigned to messages. Defaults to 100,000 keys divided among the producers.
    pub keys: Keys,
    /// Subscription and consumer settings.
    pub consumers: Consumers,
    /// Periodic consumer restarts. Defaults to `None`.
    pub restarts: Option<Restarts>,
    /// Warm-up settings.
    pub warm_up: WarmUp,
    /// Broker and storage settings.
    pub broker: BrokerSettings,
    /// Whether to count allocations, which slows them down. Defaults to `false`.
    pub allocations: bool,
    /// A fault to inject. Defaults to `None`.
    pub fault: Option<Fault>,
}

/// The settings that are not fields of [`Settings`], which is exhaustive.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ExtraSettings {
    pub(crate) format: PayloadFormat,
    pub(crate) sync_probe: bool,
    /// Whether the consumers read from a second broker, to which the topics are replicated.
    pub(crate) replicate: bool,
}

impl ExtraSettings {
    /// Returns the path of a setting that is incompatible with `settings`, and the reason.
    pub(crate) fn conflict(self, settings: &Settings) -> Option<(&'static str, &'static str)> {
        let is_raw = self.format == PayloadFormat::Raw;
        if is_raw && settings.producers.batch > 1 {
            Some(("broker.format", "must be entries if `producers.batch` is greater than 1, got raw"))
        } else if is_raw && settings.broker.deduplication {
            Some(("broker.format", "must be entries if `broker.deduplication` is true, got raw"))
        } else if is_raw && self.replicate {
            Some(("broker.format", "must be entries if `broker.replicate` is true, got raw"))
        } else if self.replicate && settings.producers.unread > 0 {
            Some(("producers.unread", "must be 0 if `broker.replicate` is true"))
        } else if self.sync_probe && settings.broker.storage == Storage::Memory {
            Some(("syncProbe", "must be false if `broker.storage` is memory; use `--set syncProbe=false`"))
        } else {
            None
        }
    }
}

impl Settings {
    /// Returns the total number of keys.
    pub(crate) fn all_keys(&self) -> u32 {
        match self.keys {
            Keys::Own(each) => each * self.producers.count,
            Keys::Devices(count) => count,
        }
    }

    /// Returns the producers' total in-flight limit plus the capacity of one application's receive queues.
    pub fn on_their_way(&self) -> u64 {
        let Producers { count, outstanding, all_outstanding, .. } = self.producers;
        let outstanding = (u64::from(count) * u64::from(outstanding)).min(all_outstanding.into());
        let queues =
            self.consumers.count as u64 * self.topics as u64 * u64::from(self.consumers.receive_queue);
        outstanding + queues
    }
}

impl Fault {
    /// Returns the number of consecutive messages from one producer that the fault requires.
    pub(crate) const fn needs(self) -> u32 {
        match self {
            Self::Swap => 2,
            Self::Duplicate | Self::Loss | Self::Corruption | Self::Stall => 1,
        }
    }
}
