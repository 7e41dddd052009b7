//! Pulsar's WebSocket producers, consumers and readers. See docs/server/websocket.md.
//!
//! A session is a client of the binary protocol. It has one connection within the process, so limits,
//! permissions and statistics are those of any other client, and one to each other broker that owns its topics.
//!
//! | Module | Job |
//! |---|---|
//! | [`session`] | Drives the WebSocket, and limits what it buffers |
//! | [`producer`], [`consumer`] | Translate between JSON messages and commands |
//! | [`publisher`] | Routes and resends messages. The REST producer and dead letters use it too. |
//! | [`client`] | Keeps producers and consumers connected to the owners of their topics |
//! | [`link`] | One connection of the binary protocol |

mod client;
mod consumer;
mod draft;
mod encoding;
mod link;
mod options;
mod producer;
mod publisher;
mod session;

use std::pin::Pin;
use std::sync::Arc;
use std::task::Context;

use folio_service::limits::Total;
use folio_service::security::Principal;
use folio_service::service::Service;
use folio_service::transport::Client;
use tokio::time::{Instant, Sleep, sleep_until};

use crate::accept::Entrance;

pub use self::consumer::Consumer;
pub use self::draft::{Draft, Fields};
pub use self::options::{ConsumerOptions, ProducerOptions, Query};
pub use self::producer::Producer;
pub use self::publisher::{Outcome, Publisher, Routing};
pub use self::session::{Endpoint, serve};

/// The state that all sessions share.
pub struct Gateway {
    service: Arc<Service>,
    entrance: Entrance,
    /// The bytes that the sessions with stalled clients hold.
    stalled_bytes: Total,
}

impl Gateway {
    pub fn new(service: Arc<Service>, entrance: Entrance) -> Self {
        Self { service, entrance, stalled_bytes: Total::default() }
    }
}

/// What a client has sent in its `Authorization` header. It has no `Debug`, because it is secret.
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
    /// Presented to other brokers.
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
    /// Returns `true` if `deadline` has passed. Otherwise the task is woken no later than that.
    fn has_passed(&mut self, deadline: Instant, context: &mut Context<'_>) -> bool {
        let timer = self.0.get_or_insert_with(|| Box::pin(sleep_until(deadline)));
        if timer.deadline() != deadline {
            timer.as_mut().reset(deadline);
        }
        timer.as_mut().poll(context).is_ready()
    }
}
