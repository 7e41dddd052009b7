//! An embeddable message broker with topics and subscriptions modelled on Apache Pulsar.
//!
//! Create a [`Broker`] from [`BrokerOptions`] and [`BrokerParts`], and stop it with [`Broker::shutdown`].
//! [`BrokerParts::ordered`] runs everything on one thread pool. [`TopicOptions`] configures features such as
//! [`Deduplication`], a [`BacklogQuota`] and a [`PublishRate`].
//!
//! # Choosing an API
//!
//! **To embed a broker in a program**, use [`client::Producer`] and [`client::Consumer`]. They open the
//! topic, reconnect automatically and return futures. The [`client`] module has an example.
//!
//! **To build a protocol server**, use the [`Producer`] and [`Consumer`] at the crate root. This lower-level
//! API uses callbacks, and neither queues messages nor reconnects.
//!
//! | Task | Client API | Callback API |
//! |---|---|---|
//! | Open a topic | automatic | [`Broker::topic`] |
//! | Create a producer | [`client::Producer::new`] | [`Topic::producer`] |
//! | Publish | [`client::Producer::send`] | [`Producer::publish`], [`ProducerListener`] |
//! | Subscribe | [`client::Consumer::join`] | [`Topic::subscribe`], [`Subscription::consumer`] |
//! | Receive | [`client::Consumer::receive`] | [`ConsumerHandle::flow`], [`Consumer::deliver`] |
//! | Acknowledge | [`client::Consumer::acknowledge`] | [`ConsumerHandle::acknowledge`] |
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
//! # Errors
//!
//! The errors of topic, producer and consumer operations have an `is_retryable` method, such as
//! [`PublishError::is_retryable`], that separates transient from permanent failures. An error that wraps
//! another error returns it from [`source`](std::error::Error::source), and also includes it in its own
//! message.
//!
//! # Logging
//!
//! The broker emits [`tracing`] events; install a subscriber to see them. Events have a `topic` field and,
//! where relevant, `subscription`, `producer`, `consumer` or `remote`.
//!
//! - `WARN`: failures, fencing and exceeded backlog quotas.
//! - `INFO`: the lifecycle of topics, subscriptions and remotes, and message expiry.
//! - `DEBUG`: producers and consumers connecting and closing.
//!
//! # Older names
//!
//! The re-exports listed below are older names that keep existing programs compiling. In new code, use the
//! names they refer to, such as [`SubscriptionType`] instead of `Kind`.
#![forbid(unsafe_code)]

mod backlog;
mod broker;
pub mod client;
mod compat;
mod consumer;
mod dispatch;
mod error;
mod options;
mod publish;
mod replicate;
mod subscription;
mod topic;
mod util;

pub use broker::{Broker, BrokerParts};
pub use consumer::{Batch, Consumer, Filter, Filtered, Message, WriteStatus};
pub use error::{
    AckError, CloseReason, MAX_PRODUCER_NAME_BYTES, OptionsError, ProducerError, PublishError, RemoteError,
    ReplicationError, SubscribeError, TopicError,
};
pub use options::{
    BacklogQuota, BacklogQuotaPolicy, BrokerOptions, ConsumerOptions, Deduplication, InitialPosition, KeyOf,
    KeyShared, PayloadFormat, PublishRate, RemoteOptions, SubscriptionOptions, SubscriptionType,
    TopicOptions,
};
pub use publish::{
    AccessMode, Backpressure, PendingPublish, Producer, ProducerListener, ProducerOptions, Publish,
    Published, Stored,
};
pub use replicate::{
    RemoteConnector, RemoteListener, RemoteProducer, RemoteState, RemoteStatus, ReplicationStream,
};
pub use subscription::{ConsumerHandle, ConsumerStatistics, Subscription, SubscriptionStatistics};
pub use topic::{Dispatchers, SubscriptionInfo, Topic, TopicStatistics};

// Type names of earlier releases. Re-exports, because a type alias would break `use Old::Variant`.
#[doc(no_inline)]
pub use self::{
    AccessMode as Access, BacklogQuotaPolicy as OverQuota, Backpressure as Pressure, CloseReason as Closed,
    InitialPosition as Start, PayloadFormat as Contents, PendingPublish as OnItsWay,
    ProducerListener as Receipts, SubscriptionType as Kind, WriteStatus as Handed,
};

/// Runs the README example as a doctest.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
