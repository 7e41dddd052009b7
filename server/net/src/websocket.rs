//! Pulsar's WebSocket producers, consumers and readers. See docs/server/websocket.md.
//!
//! A session is a client of the binary protocol. It has one connection within the process, so limits,
//! permissions and statistics are those of any other client, and one to each other broker that owns its topics.
//!
//! | Module | Job |
//! |---|---|
//! | [`session`] | Drives the WebSocket, and limits what it buffers |
//! | [`producer`], [`consumer`] | Translate between JSON messages and commands |
//! | [`rest`] | Publishes the messages of one HTTP request |
//! | [`publisher`] | Routes and resends the messages of both kinds of producer, and dead letters |
//! | [`client`] | Keeps producers and consumers connected to the owners of their topics |
//! | [`dial`], [`link`] | Open and drive one connection of the binary protocol |
//!
//! The entry points, [`OpenSession`] and [`RestProducer`], return boxed futures. An `async fn` is compiled in the
//! crate that polls it, which would move the sessions' code into the caller's crate.

mod client;
mod closure;
mod consumer;
mod consumer_options;
mod dial;
mod draft;
mod encoding;
mod fields;
mod link;
mod outbox;
mod producer;
mod producer_options;
mod publisher;
mod query;
mod rest;
mod session;
mod space;

use std::pin::Pin;
use std::sync::Arc;
use std::task::Context;

use folio_service::security::Principal;
use folio_service::service::Service;
use folio_service::transport::Client;
use tokio::time::{Instant, Sleep, sleep_until};

use crate::accept::Entrance;

pub use self::consumer_options::ConsumerOptions;
pub use self::draft::{Draft, Extras};
pub use self::fields::Fields;
pub use self::producer_options::{ProducerOptions, Routing};
pub use self::publisher::{Outcome, Stored};
pub use self::query::Query;
pub use self::rest::RestProducer;
pub use self::session::OpenSession;

/// The state that all sessions share.
pub struct Gateway {
    service: Arc<Service>,
    entrance: Entrance,
}

impl Gateway {
    pub fn new(service: Arc<Service>, entrance: Entrance) -> Self {
        Self { service, entrance }
    }
}

/// The contents of a client's `Authorization` header. It has no `Debug`, because it is secret.
pub enum Credentials {
    Token(Vec<u8>),
    /// `USER:PASSWORD`
    Password(Vec<u8>),
}

/// The HTTP client that a session acts for.
pub struct Caller {
    pub gateway: Arc<Gateway>,
    pub client: Arc<Client>,
    pub principal: Principal,
    /// The credentials that the session presents to other brokers.
    pub credentials: Option<Credentials>,
}

impl Caller {
    fn service(&self) -> &Service {
        &self.gateway.service
    }
}

/// A timer whose deadline may differ in each poll.
#[derive(Default)]
struct Timer(Option<Pin<Box<Sleep>>>);

impl Timer {
    /// Returns `true` if `deadline` has passed. Otherwise the task is woken no later than `deadline`.
    fn has_passed(&mut self, deadline: Instant, context: &mut Context<'_>) -> bool {
        let timer = self.0.get_or_insert_with(|| Box::pin(sleep_until(deadline)));
        if timer.deadline() != deadline {
            timer.as_mut().reset(deadline);
        }
        timer.as_mut().poll(context).is_ready()
    }
}
