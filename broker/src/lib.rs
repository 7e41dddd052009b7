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
//! | publish | [`client::Producer`], [`client::Outgoing`] | [`Topic::producer`], [`Publish`], [`Receipts`] |
//! | subscribe | [`client::Consumer::join`] with a [`Kind`] | [`Topic::subscribe`], [`SubscriptionOptions`], [`Subscription::consumer`] |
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

mod broker;
pub mod client;
mod consumer;
mod dedup;
mod dispatch;
mod hash;
mod load;
mod members;
mod notifier;
mod options;
mod producer;
mod retry;
mod senders;
mod sharing;
mod subscription;
mod subscriptions;
mod topic;

pub use broker::{Broker, BrokerParts, Dispatchers};
pub use consumer::{Batch, Consumer, Filter, Filtered, Handed, Message};
pub use members::{ConsumerOptions, KeyShared, Kind};
pub use options::{
    BacklogQuota, BrokerOptions, Contents, Deduplication, OptionsError, OverQuota, TopicOptions,
};
pub use producer::{
    Access, Closed, MAX_PRODUCER_NAME_BYTES, OnItsWay, Pressure, Producer, ProducerError, ProducerOptions,
    Publish, PublishError, PublishRate, Published, Receipts, Stored,
};
pub use sharing::KeyOf;
pub use subscription::{
    AckError, ConsumerHandle, ConsumerStatistics, Start, SubscribeError, Subscription, SubscriptionOptions,
    SubscriptionStatistics,
};
pub use subscriptions::SubscriptionInfo;
pub use topic::{Topic, TopicError, TopicStatistics};

/// The example of the README, which is run with those here.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
