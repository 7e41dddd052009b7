//! The protocol state machine of one client connection. It performs no I/O and reads no clock.
//!
//! Its driver passes in bytes ([`Connection::receive`]) and timer expiries ([`Connection::on_timer`]), calls
//! [`Connection::handle_events`] when woken, and writes [`Connection::output`]. The broker's callbacks only
//! post to the [`Mailbox`], so the connection's state needs no lock.

mod authorize;
mod batch_acks;
mod consume;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
#[cfg(any(test, fuzzing))]
mod generate;
mod handshake;
mod input;
mod keep_alive;
mod layout;
mod lookup;
mod mailbox;
mod output;
mod oversized;
pub mod position;
mod producers;
mod publish;
mod relayed;
mod schemas;
mod subscribe;
#[cfg(test)]
mod tests;
mod transactions;
mod validate;
mod watch;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use folio_broker::ledger::detach;
use folio_service::limits::{self, SMALL_FRAME_BYTES, Share};
use folio_service::refusal::Refusal;
use folio_service::security::Grant;
use folio_service::service::Service;
use folio_service::transport::Client;
use folio_wire::message;
use folio_wire::protocol::command;
use folio_wire::protocol::{Command, Frame, FrameError};

use self::authorize::Request;
use self::handshake::Credentials;
use self::keep_alive::{KeepAlive, Verdict};
use self::layout::Layouts;
use self::mailbox::{Event, HIGH_WATERMARK, Key};
use self::output::Output;
use self::producers::ProducerSlot;
use self::publish::{Fence, PublishRun};
use self::relayed::Route;
use self::subscribe::ConsumerSlot;
use self::watch::WatcherSlot;

pub(crate) use self::handshake::WEBSOCKET_VERSION;
pub(crate) use self::mailbox::Mailbox;
pub(crate) use self::relayed::{CHALLENGE_MARK, Handover, RELAY_METHOD};

/// The maximum size of a command, without its payload.
const MAX_COMMAND_BYTES: usize = 1 << 20;
/// The number of requests in progress at which reading pauses.
const MAX_REQUESTS: usize = 256;
/// The request ID of a command that the server initiates.
pub(crate) const NO_REQUEST: u64 = u64::MAX;

/// The reason why the server closes a connection.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Violation {
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error("a command of {0} bytes exceeds the limit of {MAX_COMMAND_BYTES} bytes")]
    CommandSize(usize),
    #[error("the first command must be CONNECT, and no later one may be")]
    Handshake,
    #[error("a message was sent with the unknown producer ID {0}")]
    UnknownProducer(u64),
    #[error("the client did not respond in time")]
    Silent,
    #[error("the client's token has expired")]
    Expired,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Handshake,
    Open,
    /// The relay copies all further input to another broker.
    HandedOver,
    Draining,
}

#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(crate) struct Connection {
    service: Arc<Service>,
    mailbox: Arc<Mailbox>,
    client: Arc<Client>,
    phase: Phase,
    route: Route,
    credentials: Credentials,
    /// The permissions that producers and consumers were created with.
    grants: BTreeSet<Grant>,
    /// With authorization, the namespace and subscription of each consumer. Closed ones are removed lazily.
    subscriptions: BTreeMap<u64, (String, String)>,
    /// The start of a frame whose end has not arrived.
    partial: Vec<u8>,
    /// If set, the next frame is expected to be large too.
    was_last_frame_large: bool,
    output: Output,
    /// Retained for its capacity.
    events: Vec<Event>,
    keep_alive: KeepAlive,
    producers: BTreeMap<u64, Box<ProducerSlot>>,
    /// The Go producers that were closed for a doubtful batch, and have not returned.
    fences: BTreeMap<u64, Fence>,
    /// Whether the client has sent a request for the coordinator.
    uses_transactions: bool,
    consumers: BTreeMap<u64, Box<ConsumerSlot>>,
    watchers: BTreeMap<u64, WatcherSlot>,
    layouts: Layouts,
    /// The consumers whose dispatchers wait for the output to drain.
    paused_consumers: Vec<Key>,
    /// The number of producers under backpressure.
    paused_producers: usize,
    /// Whether the server has closed a producer, whose client may still be sending.
    has_closed_producer: bool,
    /// The number of requests that run in the background.
    requests: usize,
    /// An upper bound on how many of those list a namespace.
    listings: usize,
    /// The number of publishes without a response. A large one counts as several.
    unanswered: usize,
    /// The number of those at which reading pauses.
    max_unanswered: usize,
    received_frames: u64,
    is_aborted: bool,
    _counted: Share,
}

impl Connection {
    pub(crate) fn new(service: Arc<Service>, client: Client) -> Self {
        Self {
            keep_alive: KeepAlive::new(service.limits.keep_alive),
            max_unanswered: service.settings.max_unanswered,
            received_frames: 0,
            is_aborted: false,
            _counted: service.stats.connections.add(1),
            service,
            mailbox: Arc::default(),
            client: Arc::new(client),
            phase: Phase::Handshake,
            route: Route::Direct,
            credentials: Credentials::default(),
            grants: BTreeSet::new(),
            subscriptions: BTreeMap::new(),
            partial: Vec::new(),
            was_last_frame_large: false,
            output: Output::default(),
            events: Vec::new(),
            producers: BTreeMap::new(),
            fences: BTreeMap::new(),
            uses_transactions: false,
            consumers: BTreeMap::new(),
            watchers: BTreeMap::new(),
            layouts: Layouts::default(),
            paused_consumers: Vec::new(),
            paused_producers: 0,
            has_closed_producer: false,
            requests: 0,
            listings: 0,
            unanswered: 0,
        }
    }

    pub(crate) fn service(&self) -> &Arc<Service> {
        &self.service
    }

    pub(crate) fn mailbox(&self) -> &Arc<Mailbox> {
        &self.mailbox
    }

    pub(crate) fn output(&mut self) -> &mut Output {
        &mut self.output
    }

    pub(crate) fn client_address(&self) -> SocketAddr {
        self.client.address
    }

    pub(crate) fn received_frames(&self) -> u64 {
        self.received_frames
    }

    pub(crate) fn has_consumers(&self) -> bool {
        !self.consumers.is_empty()
    }

    pub(crate) fn is_established(&self) -> bool {
        self.phase != Phase::Handshake
    }

    /// Returns `true` if the connection is draining and has written its last response, or was aborted.
    pub(crate) fn is_drained(&self) -> bool {
        let is_idle = self.producers.is_empty() && self.requests + self.output.len() == 0;
        self.phase == Phase::Draining && (is_idle || self.is_aborted)
    }

    /// Returns `true` if reading is paused because the broker has not caught up.
    pub(crate) fn is_waiting_for_broker(&self) -> bool {
        self.paused_producers > 0 || self.requests >= MAX_REQUESTS || self.unanswered >= self.max_unanswered
    }

    /// Returns `false` while the driver should not read from the socket.
    pub(crate) fn wants_input(&self) -> bool {
        matches!(self.phase, Phase::Handshake | Phase::Open)
            && !self.is_waiting_for_broker()
            && self.output.response_bytes() < 2 * HIGH_WATERMARK
    }

    /// Returns `true` if the connection is reading, has no output, and has no dispatcher or layout to resume.
    pub(crate) fn waits_only_for_input(&self) -> bool {
        self.wants_input()
            && self.output.len() == 0
            && self.paused_consumers.is_empty()
            && !self.layouts.has_pending()
    }

    fn max_frame_bytes(&self) -> usize {
        if self.is_established() { limits::max_frame_bytes(&self.service.limits) } else { SMALL_FRAME_BYTES }
    }

    /// Returns the duration after which [`on_timer`](Self::on_timer) must be called, if that has changed.
    pub(crate) fn take_timer(&mut self) -> Option<Duration> {
        self.keep_alive.take_timer()
    }

    /// Handles the expiry of the timer. `is_paused` is whether the driver has paused reading by itself.
    pub(crate) fn on_timer(&mut self, is_paused: bool) -> Result<(), Violation> {
        self.expire_seeked_consumers();
        self.release_withholding_consumers();
        let is_paused = is_paused || self.is_waiting_for_broker();
        match self.keep_alive.on_timer(is_paused) {
            // The relay would otherwise take backpressure for a dead connection.
            Verdict::Wait if is_paused && self.is_relayed() && self.output.len() == 0 => {
                self.output.push(&Command::Ping(command::Empty::default()));
            }
            Verdict::Wait => {}
            Verdict::Ping => self.output.push(&Command::Ping(command::Empty::default())),
            Verdict::Close => return Err(Violation::Silent),
        }
        Ok(())
    }

    fn handle_frame<'a>(&mut self, frame: Frame<'a>, run: &mut PublishRun<'a>) -> Result<(), Violation> {
        if frame.command.len() > MAX_COMMAND_BYTES {
            return Err(Violation::CommandSize(frame.command.len()));
        }
        self.keep_alive.on_frame();
        self.received_frames += 1;
        self.was_last_frame_large = frame.payload.len() >= input::MIN_LARGE_BYTES;
        match (self.phase, frame.decode()) {
            (Phase::Draining, _) => {}
            (Phase::Open, Ok(Command::Send(send))) => return self.on_send(&send, frame.payload, run),
            (Phase::Handshake, Ok(command)) => self.on_handshake_command(command)?,
            (Phase::HandedOver, _) | (_, Ok(Command::Connect(_))) => return Err(Violation::Handshake),
            (Phase::Open, Ok(Command::GetSchema(_) | Command::GetOrCreateSchema(_))) => {
                self.on_request(Request::Schema(frame.decode_schema_request()?));
            }
            (
                Phase::Open,
                Ok(
                    Command::NewTxn(_)
                    | Command::AddPartitionToTxn(_)
                    | Command::AddSubscriptionToTxn(_)
                    | Command::EndTxn(_),
                ),
            ) => {
                self.publish(run);
                self.on_transaction_request(frame.decode_transaction_request()?, frame.command);
            }
            (Phase::Open, Ok(command)) => {
                self.publish(run);
                self.on_request(Request::Command(command));
            }
            (Phase::Open, Err(error @ FrameError::Unsupported { request_id, .. })) => {
                self.refuse(request_id.unwrap_or(NO_REQUEST), Refusal::permanent(error));
            }
            (_, Err(error)) => return Err(error.into()),
        }
        Ok(())
    }

    fn handle_command(&mut self, command: Command) {
        if let Some((request_id, refusal)) = validate::refusal(&command) {
            return self.refuse(request_id, refusal);
        }

        let response = match command {
            Command::Ack(ack) if ack.txn_least_bits.is_some() || ack.txn_most_bits.is_some() => {
                return self.on_transactional_ack(ack);
            }
            Command::Ack(ack) => return self.on_ack(&ack),
            Command::Flow(flow) => return self.on_flow(&flow),
            Command::Redeliver(request) => return self.on_redeliver(&request),
            Command::Producer(request) => return self.on_producer(request),
            Command::CloseProducer(request) => return self.on_close_producer(&request),
            Command::Subscribe(request) => return self.on_subscribe(request),
            Command::CloseConsumer(request) => return self.on_close_consumer(&request),
            Command::Unsubscribe(request) => return self.on_unsubscribe(&request),
            Command::Seek(request) => return self.on_seek(request),
            Command::GetLastMessageId(request) => return self.on_last_message_id(&request),
            Command::PartitionedMetadata(request) => return self.on_partitioned_metadata(&request),
            Command::GetTopics(request) => return self.on_get_topics(request),
            Command::AuthResponse(response) => return self.on_auth_response(&response),
            Command::ConsumerStats(request) => self.consumer_stats(&request),
            Command::Lookup(request) => return self.on_lookup(&request),
            Command::WatchTopics(request) => return self.on_watch_topics(request),
            Command::CloseWatcher(request) => return self.on_close_watcher(&request),
            Command::WatchLayout(request) => return self.on_watch_layout(&request),
            Command::CloseLayout(session) => return self.on_close_layout(session),
            Command::ScalableSubscribe(request) => layout::refuse_group(request),
            Command::WatchScalableTopics(session) => layout::refuse_namespace(session),
            Command::Ping(empty) => Command::Pong(empty),
            Command::ConnectCoordinator(request) => self.connect_coordinator(&request),
            // A pong has already counted as a sign of life, and the session that the other would end was refused.
            Command::Pong(_) | Command::CloseScalableTopics(_) => return,
            other => {
                let message = format!("only brokers send commands of type {}", other.kind());
                Refusal::permanent(message).into_command(NO_REQUEST)
            }
        };
        self.output.push(&response);
    }

    /// Handles what the broker has posted, and returns `true` if there was anything.
    ///
    /// Otherwise `waker` is woken by the next event.
    pub(crate) fn handle_events(&mut self, waker: &Waker) -> bool {
        if self.output.len() < HIGH_WATERMARK / 2 {
            self.resume_consumers();
            self.send_pending_layouts();
        }
        let mut events = std::mem::take(&mut self.events);
        self.mailbox.take(&mut events, self.output.len(), waker);
        let has_events = !events.is_empty();
        self.on_events(events);
        has_events
    }

    /// Handles what the broker has posted if that is only receipts and deliveries. Otherwise returns `false`.
    pub(crate) fn handle_output_events(&mut self) -> bool {
        let mut events = std::mem::take(&mut self.events);
        let is_taken = self.mailbox.take_output(&mut events);
        self.on_events(events);
        is_taken
    }

    /// Returns `true` if nothing is posted, in which case `waker` is woken by the next event.
    pub(crate) fn await_events(&self, waker: &Waker) -> bool {
        self.mailbox.wait(self.output.len(), waker)
    }

    fn on_events(&mut self, mut events: Vec<Event>) {
        for event in events.drain(..) {
            match event {
                Event::Producer(key, event) => self.on_producer_event(key, event),
                Event::Consumer(key, event) => self.on_consumer_event(key, event),
                Event::Watcher(key, event) => self.on_watcher_event(key, event.0, event.1),
                Event::LayoutReady(session_id, failure) => self.on_layout_ready(session_id, failure),
                Event::CatalogChanged => self.update_layouts(),
                Event::Reply(command) => self.reply(&command),
                Event::Completed => self.complete_request(),
                Event::Notice(command) => self.output.push(&command),
                Event::Probe if self.keep_alive.probe() => {
                    self.output.push(&Command::Ping(command::Empty::default()));
                }
                Event::Probe => {}
                Event::PermissionsChanged => {
                    self.on_permissions_changed();
                    self.check_watcher_permissions();
                }
                Event::Verified(verified) => self.on_verified(*verified),
                Event::Introduced(introduced) => self.on_introduced(*introduced),
                Event::Refreshed(refreshed) => self.on_refreshed(refreshed.0, refreshed.1),
                Event::Drain => self.drain(),
                Event::Abort => self.abort(),
            }
        }
        self.events = events;
    }

    /// Stops reading and delivering. The connection is closed after the responses that are still due.
    fn drain(&mut self) {
        self.phase = Phase::Draining;
        self.consumers.clear();
        self.watchers.clear();
        self.layouts = Layouts::default();
        self.close_all_producers();
    }

    /// Closes the connection without waiting for responses or for the output to be written.
    fn abort(&mut self) {
        self.is_aborted = true;
        self.drain();
    }

    /// Returns a key whose generation is a ticket.
    fn next_key(&self, id: u64) -> Key {
        Key { id, generation: self.service.unique_id() }
    }

    fn complete_request(&mut self) {
        self.requests -= 1;
        self.listings = self.listings.min(self.requests);
    }

    /// Sends the response to a request that ran in the background.
    fn reply(&mut self, response: &Command) {
        self.complete_request();
        self.output.push(response);
    }

    fn succeed(&mut self, request_id: u64) {
        self.output.push(&success(request_id));
    }

    fn refuse(&mut self, request_id: u64, refusal: Refusal) {
        tracing::debug!(error = refusal.message, "request refused");
        self.output.push(&refusal.into_command(request_id));
    }

    /// Runs `response` on the broker's threads, and sends its result to the client.
    fn respond_later(
        &mut self,
        request_id: u64,
        response: impl Future<Output = Result<Command, Refusal>> + Send + 'static,
    ) {
        self.requests += 1;
        let mailbox = Arc::clone(&self.mailbox);
        detach(async move {
            let command = response.await.unwrap_or_else(|refusal| refusal.into_command(request_id));
            mailbox.post(Event::Reply(Box::new(command)));
        });
    }
}

fn success(request_id: u64) -> Command {
    Command::Success(message!(command::Success { request_id }))
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.mailbox.close();
    }
}
