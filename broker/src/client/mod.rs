//! Producers and consumers that reconnect automatically, for programs that embed a broker.
//!
//! - A [`Producer`] assigns sequence IDs and resends unconfirmed messages, until its [retry
//!   timeout](ProducerSettings::patience) expires. With [`Deduplication`](crate::Deduplication), a resent
//!   message is stored only once.
//! - A [`Consumer`] prefetches messages into a receiver queue, and resubscribes after a seek or a topic
//!   unload.
//!
//! Both return futures that work with any executor. [`wait`] blocks the current thread on a future, and
//! [`ask`] turns a call that takes a [`Done`](folio_ledger::Done) callback into a future.
//!
//! ```
//! use folio_broker::client::{Consumer, ConsumerSettings, Producer, ProducerSettings, ask, wait};
//! use folio_broker::{Broker, BrokerOptions, BrokerParts, SubscriptionType};
//! use folio_executor::OrderedExecutor;
//! use folio_ledger::CacheOptions;
//! use folio_ledger::storage::{MemoryMetadata, MemoryStorage};
//!
//! let pool = OrderedExecutor::builder().threads(2).build()?;
//! let parts =
//!     BrokerParts::ordered(&pool, MemoryStorage::new(), MemoryMetadata::new(), CacheOptions::default())?;
//! let broker = Broker::new(BrokerOptions::default(), parts)?;
//!
//! let settings = ConsumerSettings::new(SubscriptionType::Exclusive);
//! let consumer = Consumer::join(&broker, "orders", "billing", settings);
//! wait(consumer.joined())?;
//! let producer = Producer::new(&broker, "orders", ProducerSettings::default());
//! wait(producer.send("hello")?)?;
//! let message = wait(consumer.receive())?;
//! assert_eq!(message.payload, "hello");
//! consumer.acknowledge(&message)?;
//!
//! // Shut down and drop the broker before joining the pool that it runs on.
//! drop((producer, consumer));
//! wait(ask(|done| broker.shutdown(done)))?;
//! drop(broker);
//! let _unfinished = pool.join();
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod consumer;
mod consumer_types;
mod producer;
mod producer_driver;
mod producer_types;
mod receiver_queue;
mod reconnect;

use std::task::Waker;

use folio_sync::unwind::contained;

#[cfg(not(any(loom, shuttle)))]
pub use folio_ledger::wait;
pub use folio_ledger::{Answer, ask};

pub use self::consumer::{Consumer, Joined, Receive};
pub use self::consumer_types::{ConsumerSettings, ReceiveError, Received};
pub use self::producer::{Producer, Room, Sent};
pub use self::producer_types::{Full, Outgoing, ProducerSettings, SendError};

/// Wakes every waker, catching panics. Must not be called under a lock.
fn wake_all(wakers: Vec<Waker>) {
    for waker in wakers {
        contained(|| waker.wake());
    }
}
