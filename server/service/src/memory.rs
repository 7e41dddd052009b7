//! Counts the server's clients and buffers against its memory budget.
//!
//! The broker divides the budget. Each client reserves an estimate of its idle memory there, which shrinks the
//! cache and is refused at the limit. What a client has in transit counts in one of the [`Buffers`] instead.

mod buffers;
pub(crate) mod machine;
mod slow;

use folio_broker::{Broker, MemoryReservation};

pub use self::buffers::{Buffers, Pool};
pub use self::machine::resident_bytes;
pub use self::slow::{Claim, Claimant, Retained, SharedPayload, SlowOutput};
use crate::limits::{AddressShare, Share};

/// What the process needs for its code, its threads, its store, and the freed memory that its allocator retains.
const PROCESS_BYTES: u64 = 48 << 20;

/// The buffer for each direction of a relayed connection. It holds one TLS record.
pub const RELAY_BUFFER_BYTES: usize = 16 << 10;

/// Returns the part of `budget` that is set aside for the process. A tiny budget must leave room for clients.
pub(crate) fn process_bytes(budget: u64) -> u64 {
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
    /// The connection to another broker through which a client is relayed, with the buffers of both directions.
    Relay {
        has_tls: bool,
    },
    Producer,
    Consumer,
    Watcher,
}

impl Holder {
    /// Returns the memory of an idle holder that has been used, rounded up from `benches/pulsar/growth`.
    pub(crate) fn estimated_bytes(self) -> u64 {
        let tls = |has_tls: bool| if has_tls { 16 << 10 } else { 0 };
        match self {
            Self::Connection { has_tls } => (8 << 10) + tls(has_tls),
            Self::HttpConnection { has_tls } | Self::Session { has_tls } => (32 << 10) + tls(has_tls),
            Self::Relay { has_tls } => {
                // With TLS, each direction can also hold an encrypted copy of its buffer.
                let buffers = 2 * (RELAY_BUFFER_BYTES as u64 + tls(has_tls));
                Self::Connection { has_tls }.estimated_bytes() + buffers
            }
            Self::Producer | Self::Consumer => 3 << 10,
            Self::Watcher => 20 << 10,
        }
    }

    pub(crate) fn noun(self) -> &'static str {
        match self {
            Self::Connection { .. } | Self::HttpConnection { .. } | Self::Relay { .. } => "connection",
            Self::Session { .. } => "WebSocket session",
            Self::Producer => "producer",
            Self::Consumer => "consumer",
            Self::Watcher => "watcher",
        }
    }
}

/// Counts a client against the limit on its kind, and against the memory budget, until it is dropped.
pub struct Admitted {
    pub(crate) _counted: Share,
    pub(crate) _counted_as_extra: Option<Share>,
    pub(crate) counted_by_address: Option<Box<AddressShare>>,
    pub(crate) _memory: MemoryReservation,
}

impl Admitted {
    /// Stops counting the connection against `brokerMaxConnectionsPerIp`.
    pub fn release_address(&mut self) {
        self.counted_by_address = None;
    }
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
    /// Whether it counts towards the limit at which clients are refused.
    pub limits_admission: bool,
    pub bytes: u64,
}
