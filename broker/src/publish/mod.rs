//! Admits producers to a topic and appends their messages to its ledger.

mod age_limit;
mod chunk;
mod dedup;
mod limits;
mod listener;
mod producer;
mod publisher;
mod quota;
mod registry;
mod sink;
mod sources;
mod stalls;
mod table;
mod unfinished;

pub(crate) use self::age_limit::{AgeCheck, AgeLimit};
pub(crate) use self::dedup::Dedup;
pub(crate) use self::limits::{PublishBuffers, PublishLimiters, RateLimiter};
pub use self::listener::{Backpressure, ProducerListener, Published};
pub(crate) use self::producer::ProducerRequest;
use self::producer::ProducerState;
pub use self::producer::{AccessMode, Producer, ProducerOptions, Publish};
pub(crate) use self::publisher::Publisher;
pub(crate) use self::quota::{EvictionGuard, QuotaEnforcer};
pub(crate) use self::sink::PublishSink;
pub use self::sink::{PendingPublish, Stored};
pub(crate) use self::sources::{Sources, StreamPosition, stream_producer_name};
pub(crate) use self::table::ProducerTable;
