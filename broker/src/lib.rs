//! Topics over managed ledgers: publishing, and subscriptions that share messages out.
//!
//! **To embed a broker in a program**, take [`client::Producer`] and [`client::Consumer`]. They reconnect by themselves, and answer with futures. The [`client`] module has an example.
//!
//! **To put a protocol in front of a broker**, take the [`Producer`] and [`Consumer`] of this page. They have the same names as those of `client`, but are one level below: callbacks, no
//! queues, no reconnecting.
//!
//! # Where to find what
//!
//! | step | embedding | behind a protocol |
//! |---|---|---|
//! | open a broker | [`BrokerParts::ordered`], [`Broker::new`], [`BrokerOptions`] | the same, or [`BrokerParts`] with executors of your own |
//! | open a topic | done by the clients | [`Broker::topic`], [`TopicOptions`] |
//! | publish | [`client::Producer`], [`client::Outgoing`] | [`Topic::producer`], [`Publish`], [`ProducerListener`] |
//! | subscribe | [`client::Consumer::join`] with a [`SubscriptionType`] | [`Topic::subscribe`], [`SubscriptionOptions`], [`Subscription::consumer`] |
//! | receive | [`client::Consumer::receive`] | [`Consumer`] is called with each [`Batch`]; [`ConsumerHandle::flow`] gives permits |
//! | acknowledge | [`client::Consumer::acknowledge`] | [`ConsumerHandle::acknowledge`] |
//! | limit | [`Deduplication`], [`BacklogQuota`], [`PublishRate`] | the same |
//! | end | [`Broker::shutdown`] | the same |
//!
//! # How messages flow
//!
//! A producer's messages go to the ledger of their [`Topic`], in batches, and it hears what became of each. A [`Subscription`] has a cursor in that ledger and a dispatcher, which reads while
//! consumers have permits, and gives each message to one of them: always the same, the next that has permits, or the one that has its key. A message that all subscriptions have
//! acknowledged is deleted, unless a retention keeps it.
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
mod subscription;
mod topic;
mod util;

pub use broker::{Broker, BrokerParts};
pub use consumer::{Batch, Consumer, Filter, Filtered, Message, WriteStatus};
pub use error::{
    AckError, CloseReason, MAX_PRODUCER_NAME_BYTES, OptionsError, ProducerError, PublishError,
    SubscribeError, TopicError,
};
pub use options::{
    BacklogQuota, BacklogQuotaPolicy, BrokerOptions, ConsumerOptions, Deduplication, InitialPosition, KeyOf,
    KeyShared, PayloadFormat, PublishRate, SubscriptionOptions, SubscriptionType, TopicOptions,
};
pub use publish::{
    AccessMode, Backpressure, PendingPublish, Producer, ProducerListener, ProducerOptions, Publish,
    Published, Stored,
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

/// The example of the README, which is run with those here.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
