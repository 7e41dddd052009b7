//! An embeddable message broker with topics and subscriptions modelled on Apache Pulsar.
//!
//! ```toml
//! [dependencies]
//! folio-broker = { path = "../folio/broker" } # not published yet
//! ```
//!
//! ```
//! use folio_broker::{Broker, Error, wait};
//!
//! fn main() -> Result<(), Error> {
//!     wait(async {
//!         let broker = Broker::in_memory()?; // or `Broker::open("data")`
//!         let mut consumer = broker.consumer("orders", "billing").key_shared().await?;
//!         let producer = broker.producer("orders").await?;
//!         producer.message("hello").key("customer 4").property("trace", "7").send().await?;
//!
//!         let message = consumer.next().await.expect("the broker is running")?;
//!         assert_eq!(message.property("trace"), Some("7"));
//!         consumer.acknowledge(&message)?;
//!         broker.close().await
//!     })
//! }
//! ```
//!
//! The broker runs on its own threads. Its futures work on any async runtime, or with [`wait`] and none.
//! [`Broker::builder`] configures it, and [`TopicPolicies`] set the retention, TTL, backlog quota,
//! deduplication and publish rate of a topic.
//!
//! # Choosing an API
//!
//! **To embed a broker in a program**, use the [`client`] types, as above. They open the topic, reconnect
//! automatically and return futures.
//!
//! **To build a protocol server**, use the [`Producer`] and [`Consumer`] at the crate root. This lower-level
//! API has callbacks for each message, and neither queues messages nor reconnects. Its other operations start when
//! they are called, and return an [`Answer`]: a future that can also pass its result to a callback.
//!
//! | Task | Client API | Callback API |
//! |---|---|---|
//! | Open a topic | automatic | [`Broker::topic`] |
//! | Create a producer | [`Broker::producer`] | [`Topic::producer`] |
//! | Publish | [`client::Producer::message`] | [`Producer::publish`], [`ProducerListener`] |
//! | Subscribe | [`Broker::consumer`], [`Broker::reader`] | [`Topic::subscribe`], [`Subscription::consumer`] |
//! | Receive | [`client::Consumer::next`] | [`ConsumerHandle::flow`], [`Consumer::deliver`] |
//! | Acknowledge | [`client::Consumer::acknowledge`] | [`ConsumerHandle::acknowledge`] |
//! | Begin a transaction | [`Broker::transaction`] | [`Broker::coordinator`] |
//!
//! # Message flow
//!
//! Published messages are appended in batches to the managed ledger of their [`Topic`], and the producer
//! receives a result for each. A ledger *entry* holds one message, or several that the producer batched.
//!
//! A [`Subscription`] has a cursor in that ledger and a dispatcher, which reads while consumers have permits.
//! Depending on the [`SubscriptionType`], each entry goes to the single active consumer, to the next consumer
//! with permits, or to the consumer that owns its key. An entry that all subscriptions have acknowledged is
//! deleted, subject to the retention settings.
//!
//! # Replication
//!
//! A topic can be copied to other brokers, in order and once. Connect the brokers with
//! [`Broker::register_cluster`], then call [`Topic::add_remote`].
//!
//! # Compaction
//!
//! [`Topic::compact`] keeps the last value of each key, however little the topic retains.
//! [Compacted consumers](client::ConsumerBuilder::compacted) and [`Broker::table_view`] read those values.
//!
//! # Transactions
//!
//! A [`Transaction`](client::Transaction) publishes and acknowledges messages on any topics, all or none.
//!
//! # Errors
//!
//! Builders and `async` methods return [`Error`], which names the topic and the subscription. The more
//! specific errors of the other methods convert into it.
//!
//! The errors of topic, producer and consumer operations have an `is_retryable` method, such as
//! [`PublishError::is_retryable`], that separates transient from permanent failures. An error that wraps
//! another error includes it in its own message, so [`source`](std::error::Error::source) does not repeat it.
//! To get the cause, match on the variant, or call [`Error::downcast_ref`].
//!
//! # Features
//!
//! - `serde`: a [`Position`] can be serialized and deserialized, and the statistics can be serialized.
//! - `tokio`: `Broker::in_memory_on_tokio` runs a broker on the current runtime and its clock, which may be paused.
//!
//! # Logging
//!
//! The broker emits [`tracing`] events; install a subscriber to see them. Events have a `topic` field and,
//! where relevant, `subscription`, `producer`, `consumer` or `remote`.
//!
//! - `WARN`: failures, fencing and exceeded backlog quotas.
//! - `INFO`: the lifecycle of topics, subscriptions and remotes, and message expiry.
//! - `DEBUG`: producers and consumers connecting and closing.
#![forbid(unsafe_code)]

mod backlog;
mod broker;
pub mod client;
mod compact;
mod consumer;
mod delivery_limits;
mod dispatch;
mod error;
mod memory;
mod options;
mod publish;
mod publish_time;
mod replicate;
mod snapshot;
mod stall;
mod subscription;
mod topic;
mod transaction;
pub mod unstable;
mod util;

pub use bytes::Bytes;
/// The managed ledgers that store the topics, for custom stores and the callback API.
pub use folio_ledger as ledger;
#[cfg(not(any(loom, shuttle)))]
pub use folio_ledger::storage::{Durability, FileOptions};
pub use folio_ledger::{Answer, CacheOptions, LedgerOptions, ParsePositionError, Position};
#[cfg(not(any(loom, shuttle)))]
pub use folio_ledger::{BackupError, BackupReport, wait};
/// The encoding of entries, for filters and the callback API.
pub use folio_wire as wire;

#[cfg(not(any(loom, shuttle)))]
pub use broker::BrokerBuilder;
pub use broker::{Broker, BrokerParts, StoredTopic, TopicChanges, TransactionCoordinator};
pub use compact::CompactionStatus;
pub use consumer::{Batch, BatchAcks, Consumer, Filtered, Message, WriteStatus};
pub use dispatch::{Acknowledgement, SubscriptionReplication, stored_position};
pub use error::{
    AckError, CloseReason, Error, ErrorKind, MAX_PRODUCER_NAME_BYTES, OptionsError, ProducerError,
    PublishError, RemoteError, ReplicationError, SubscribeError, TopicError,
};
pub use memory::{MemoryReservation, MemoryUsage};
pub use options::{
    BacklogAgeQuota, BacklogQuota, BacklogQuotaPolicy, BrokerOptions, CompactionOptions, ConsumerOptions,
    Deduplication, DelayedDelivery, DispatchRate, InitialPosition, KeyOf, KeyShared, PayloadFormat,
    PublishRate, RemoteOptions, SubscriptionOptions, SubscriptionType, TopicOptions, TopicPolicies,
    TransactionOptions,
};
pub use publish::{
    AccessMode, Backpressure, PendingPublish, Producer, ProducerListener, ProducerOptions, Publish,
    Published, Stored,
};
pub use replicate::{
    RemoteConnector, RemoteListener, RemoteProducer, RemoteState, RemoteStatus, ReplicationStream,
};
pub use snapshot::StoredSnapshots;
pub use stall::StallCause;
pub use subscription::{ConsumerHandle, ConsumerStatistics, Subscription, SubscriptionStatistics};
pub use topic::{Dispatchers, SubscriptionInfo, Topic, TopicStatistics};
pub use transaction::{TransactionGuard, TransactionInfo, TransactionState, TransactionStatus};

/// Runs the README example as a doctest.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
