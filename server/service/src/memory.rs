//! Counts the server's clients and buffers against its memory budget.
//!
//! The broker divides the budget. Each client reserves an estimate of its idle memory there, which shrinks the
//! cache and is refused at the limit. What a client has in transit counts in one of the [`Buffers`] instead.

mod buffers;
pub(crate) mod machine;

use folio_broker::{Broker, MemoryReservation, MemoryUsage};

pub use self::buffers::{Buffers, Pool};
use crate::limits::Share;
use crate::refusal::Refusal;
use crate::service::Service;

/// The sentence that follows each refusal for lack of memory.
pub(crate) const ADVICE: &str = "close clients, or raise `memoryBudgetMB`";

/// What the process needs for its code, its threads, its store, and the freed memory that its allocator retains.
const PROCESS_BYTES: u64 = 48 << 20;

/// Returns the part of `budget` that is set aside for the process. A tiny budget must leave room for clients.
fn process_bytes(budget: u64) -> u64 {
    PROCESS_BYTES.min(budget / 16 * 3)
}

/// Sets the process's own memory aside in the budget of `broker`.
pub(crate) fn reserve_for_process(broker: &Broker) -> Option<MemoryReservation> {
    broker.reserve_memory(process_bytes(broker.memory_usage()?.budget))
}

/// Something that holds memory for as long as a client wants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Holder {
    Connection {
        has_tls: bool,
    },
    HttpConnection {
        has_tls: bool,
    },
    /// A WebSocket session, without its connection within the process.
    Session {
        has_tls: bool,
    },
    Producer,
    Consumer,
    Watcher,
}

impl Holder {
    /// Returns the memory of an idle holder that has been used, rounded up from `benches/pulsar/growth`.
    fn estimated_bytes(self) -> u64 {
        let tls = |has_tls: bool| if has_tls { 16 << 10 } else { 0 };
        match self {
            Self::Connection { has_tls } => (8 << 10) + tls(has_tls),
            Self::HttpConnection { has_tls } | Self::Session { has_tls } => (32 << 10) + tls(has_tls),
            Self::Producer | Self::Consumer => 3 << 10,
            Self::Watcher => 20 << 10,
        }
    }

    fn noun(self) -> &'static str {
        match self {
            Self::Connection { .. } | Self::HttpConnection { .. } => "connection",
            Self::Session { .. } => "WebSocket session",
            Self::Producer => "producer",
            Self::Consumer => "consumer",
            Self::Watcher => "watcher",
        }
    }
}

/// Counts a client against the limit on its kind, and against the memory budget, until it is dropped.
pub struct Admitted {
    _counted: Share,
    _counted_as_extra: Option<Share>,
    _memory: MemoryReservation,
}

/// Where the memory of a server is, in bytes.
#[derive(Clone, Debug, Default)]
pub struct MemoryReport {
    pub budget: u64,
    /// The sum of the standing parts at which clients are refused.
    pub admission_limit: u64,
    /// The memory of the whole process, if the system reports it.
    pub resident: Option<u64>,
    pub parts: Vec<MemoryPart>,
}

/// The memory that is used for one purpose.
#[derive(Clone, Copy, Debug)]
pub struct MemoryPart {
    /// The label in the metrics.
    pub name: &'static str,
    pub description: &'static str,
    pub bytes: u64,
}

impl Service {
    /// Reserves the memory of `holder`. Clients retry the refusal, because unloading topics may make room.
    pub fn reserve_memory(&self, holder: Holder) -> Result<MemoryReservation, Refusal> {
        self.topics.broker.reserve_memory(holder.estimated_bytes()).ok_or_else(|| {
            let mebibytes = self.settings.memory_budget.unwrap_or_default() >> 20;
            let noun = holder.noun();
            Refusal::temporary(format!(
                "the server's memory budget of {mebibytes} MiB has no room for another {noun}; {ADVICE}"
            ))
        })
    }

    fn admit(&self, holder: Holder, counted: Option<Share>, max: usize) -> Result<Admitted, Refusal> {
        let counted = counted.ok_or_else(|| {
            Refusal::permanent(format!("the server has reached its limit of {max} {}s", holder.noun()))
        })?;
        Ok(Admitted { _counted: counted, _counted_as_extra: None, _memory: self.reserve_memory(holder)? })
    }

    pub fn admit_producer(&self) -> Result<Admitted, Refusal> {
        let max = self.limits.max_producers;
        self.admit(Holder::Producer, self.producers.try_add_one(max), max)
    }

    pub fn admit_consumer(&self) -> Result<Admitted, Refusal> {
        let max = self.limits.max_consumers;
        self.admit(Holder::Consumer, self.consumers.try_add_one(max), max)
    }

    /// Admits a connection of the binary protocol.
    pub fn admit_connection(&self, has_tls: bool) -> Result<Admitted, Refusal> {
        let max = self.limits.max_connections;
        self.admit(Holder::Connection { has_tls }, self.connections.try_add_one(max), max)
    }

    /// Admits an HTTP connection beyond those that are always allowed, if that leaves room for everything else.
    ///
    /// It has not authenticated, so it must not bring the broker to the level at which subscriptions pause.
    pub fn admit_extra_http_connection(&self, has_tls: bool) -> Option<Admitted> {
        let holder = Holder::HttpConnection { has_tls };
        let mut max_extra = usize::MAX;
        if let Some(MemoryUsage { topics, indexes, reserved, admission_limit, .. }) =
            self.topics.broker.memory_usage()
        {
            if topics + indexes + reserved >= admission_limit / 16 * 13 {
                return None;
            }
            max_extra = usize::try_from(admission_limit / 8 / holder.estimated_bytes()).unwrap_or(usize::MAX);
        }

        let extra = self.extra_http_connections.try_add_one(max_extra)?;
        let max = self.limits.max_connections / 4 * 3;
        let admitted = self.admit(holder, self.connections.try_add_one(max), max).ok()?;
        Some(Admitted { _counted_as_extra: Some(extra), ..admitted })
    }

    /// Returns where the server's memory is, or `None` if it has no budget.
    pub fn memory_report(&self) -> Option<MemoryReport> {
        let usage = self.topics.broker.memory_usage()?;
        let part = |name, description, bytes| MemoryPart { name, description, bytes };
        let process = process_bytes(usage.budget);
        let clients = usage.reserved.saturating_sub(process);
        let parts = vec![
            part("process", "Set aside for the process itself", process),
            part("topics", "Open topics and subscriptions", usage.topics),
            part("clients", "Connections, producers, consumers and watchers", clients),
            part("indexes", "Positions of delayed, queued and unacknowledged messages", usage.indexes),
            part("cache", "Cached messages", usage.cache),
            part("reads", "Messages read from storage", usage.reads),
            part("queued", "Messages that wait for a consumer", usage.queued),
            part("publishing", "Messages being stored", usage.publishing),
            part("input", "Messages being received", self.buffers.input_bytes() as u64),
            part("output", "Output that clients have not read", self.buffers.output_bytes() as u64),
        ];
        Some(MemoryReport {
            budget: usage.budget,
            admission_limit: usage.admission_limit,
            resident: machine::resident_bytes(),
            parts,
        })
    }
}
