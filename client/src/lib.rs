//! A small client for Apache Pulsar's binary protocol.
//!
//! A [`Client`] looks topics up and creates producers and consumers. A [`Producer`] sends encoded
//! [entries](folio_wire::Entry) and returns their receipts in order. A [`Consumer`] receives entries as they
//! were published.
//!
//! ```toml
//! [dependencies]
//! folio-client = { path = "../folio/client" } # not published yet
//! folio-wire = { path = "../folio/wire" }
//! tokio = { version = "1", features = ["macros", "rt-multi-thread"] }
//! ```
//!
//! ```no_run
//! use folio_client::Client;
//! use folio_wire::{Entry, Metadata};
//!
//! #[tokio::main]
//! async fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let client = Client::new("pulsar://127.0.0.1:6650")?;
//!     let mut producer = client.producer("orders").create().await?;
//!     let entry = Entry::new(Metadata::new(producer.name(), 0, 1_790_000_000_000), b"hello").encode()?;
//!     producer.send(0, &entry)?;
//!     let mut receipts = Vec::new();
//!     producer.receipts(&mut receipts).await?;
//!     Ok(())
//! }
//! ```
//!
//! # Driving a connection
//!
//! Each producer and consumer owns one TCP connection, and there is no background task. Sending,
//! acknowledging and granting permits only append to a buffer. [`Producer::receipts`] and
//! [`Consumer::receive`] write that buffer, read everything that has arrived, and answer keep-alive pings.
//! Keep one of them pending while idle, or the server closes the connection.
//!
//! Nothing reconnects. Once a connection has failed, those two methods keep returning the same [`Error`].
//!
//! All asynchronous methods need a tokio runtime with I/O and timers enabled.
//!
//! # Security
//!
//! [`Client::token`] authenticates with a token. The feature `tls` adds `pulsar+ssl://` URLs.
#![forbid(unsafe_code)]

mod address;
mod client;
mod connection;
mod consumer;
mod error;
mod message_id;
mod producer;
mod stream;
#[cfg(feature = "tls")]
mod tls;

pub use client::Client;
pub use consumer::{Consumer, ConsumerBuilder, Delivery};
pub use error::Error;
pub use folio_wire::protocol::command::{ErrorCode, InitialPosition, SubscriptionType};
pub use message_id::MessageId;
pub use producer::{Producer, ProducerBuilder, Receipt};

/// Compiles the README example as a doctest.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
