//! Producers and consumers for programs that embed a broker: they reconnect by themselves.
//!
//! * A [`Producer`] numbers its messages and sends those again that were not stored. In a topic with [`Deduplication`](crate::Deduplication) each is stored once.
//! * A [`Consumer`] has a queue, asks for more as it is emptied, and joins again when its subscription was closed.
//!
//! Both answer with futures, for any executor. [`wait`] blocks a thread that has none, and [`ask`] makes a future of what a broker answers by a [`Done`](folio_ledger::Done).
//!
//! ```
//! use folio_broker::client::{Consumer, ConsumerSettings, Producer, ProducerSettings, ask, wait};
//! use folio_broker::{Broker, BrokerOptions, BrokerParts, SubscriptionType};
//! use folio_executor::OrderedExecutor;
//! use folio_ledger::storage::{MemoryMetadata, MemoryStorage};
//! use folio_ledger::CacheOptions;
//!
//! let pool = OrderedExecutor::builder().threads(2).build()?;
//! let parts = BrokerParts::ordered(&pool, MemoryStorage::new(), MemoryMetadata::new(), CacheOptions::default())?;
//! let broker = Broker::new(BrokerOptions::default(), parts)?;
//!
//! let consumer = Consumer::join(&broker, "orders", "billing", ConsumerSettings::new(SubscriptionType::Exclusive));
//! wait(consumer.joined())?;
//! let producer = Producer::new(&broker, "orders", ProducerSettings::default());
//! wait(producer.send("hello")?)?;
//! let message = wait(consumer.receive())?;
//! assert_eq!(message.payload, "hello");
//! consumer.acknowledge(&message)?;
//!
//! // The end: what is left of the broker goes before the threads that it runs on.
//! drop((producer, consumer));
//! wait(ask(|done| broker.shutdown(done)))?;
//! drop(broker);
//! let _left = pool.join();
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

/// Wakes those who wait, not under a lock.
fn wake_all(wakers: Vec<Waker>) {
    for waker in wakers {
        contained(|| waker.wake());
    }
}
