//! Producers and consumers that reconnect automatically, for programs that embed a broker.
//!
//! - A [`Producer`] assigns sequence IDs and resends unconfirmed messages, until its [retry
//!   timeout](ProducerBuilder::retry_timeout) expires. With [`Deduplication`](crate::Deduplication), a resent
//!   message is stored only once.
//! - A [`Consumer`] prefetches messages into a receiver queue, and resubscribes after a seek or a topic
//!   unload.
//! - A [`Transaction`] makes sends and acknowledgements take effect together.
//!
//! Their futures work with any executor. Without one, [`wait`] blocks the current thread on a future or a
//! builder.
//!
//! ```
//! use std::time::Duration;
//!
//! use folio_broker::{Broker, wait};
//!
//! let broker = Broker::in_memory()?;
//! let consumer = wait(broker.consumer("orders", "billing"))?;
//! let producer = wait(broker.producer("orders"))?;
//! wait(producer.message("hello").send())?;
//! while let Some(message) = wait(consumer.receive_timeout(Duration::from_millis(100)))? {
//!     println!("{:?}", message.payload);
//!     consumer.acknowledge(&message)?;
//! }
//! wait(broker.close())?;
//! # Ok::<(), folio_broker::Error>(())
//! ```

mod consumer;
mod producer;
mod reconnect;
mod transaction;
mod wait_list;

pub use folio_ledger::Answer;
#[cfg(not(any(loom, shuttle)))]
pub use folio_ledger::wait;

pub use self::consumer::{
    Consumer, ConsumerBuilder, ConsumerSettings, Joined, Messages, Receive, ReceiveError, Received, TableView,
};
pub use self::producer::{
    Full, MessageBuilder, Outgoing, Producer, ProducerBuilder, ProducerSettings, Receipt, Room, SendError,
    Sent,
};
pub use self::transaction::Transaction;
