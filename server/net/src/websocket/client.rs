//! Keeps a session's producers or consumers connected to the owners of their topics.
//!
//! Each is a *channel*, whose index is its producer or consumer ID and the ID of its requests. A channel
//! reconnects when a broker closes it or its link fails. The session ends when its link to this server does.

mod routing;

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use folio_broker::ledger::unstable::Backoff;
use folio_service::names::TopicName;
use folio_service::refusal::Refusal;
use folio_service::security::{Access, Resource};
use folio_wire::message;
use folio_wire::protocol::Command;
use folio_wire::protocol::command::{self, ErrorCode};
use futures_util::StreamExt;
use futures_util::future::{BoxFuture, join_all};
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, timeout};

use self::routing::{MAX_BACKOFF, MIN_BACKOFF, Step};
use super::closure::Closure;
use super::link::{LargeFrames, Link, refusal_from_wire};
use super::space::Space;
use super::{Caller, Timer, dial};

/// How long opening a session may take.
pub(super) const OPEN_TIMEOUT: Duration = Duration::from_secs(30);
const CLOSE_TIMEOUT: Duration = Duration::from_secs(3);
const TICK: Duration = Duration::from_secs(1);
/// The index of this server among the brokers.
const LOCAL: usize = 0;
/// The ID of the requests that close channels. It differs from every channel's own request ID.
const CLOSE_REQUEST_ID: u64 = u64::MAX - 1;

/// The stages of opening a channel, in order. The last three have the index of the channel's broker.
#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Idle,
    /// Waits for the lookup of the topic's owner.
    Resolving,
    /// Waits for a link to the broker.
    Dialing(usize),
    /// Waits for the response to its `PRODUCER` or `SUBSCRIBE` request.
    Requested(usize),
    Open(usize),
}

struct Channel {
    topic: TopicName,
    state: State,
    /// The pauses after failed attempts.
    backoff: Backoff,
    /// The time after which a failed attempt is not repeated.
    deadline: Instant,
    /// Whether to retry while another producer has the name, or another consumer the subscription.
    retries_if_busy: bool,
}

/// A broker that a channel has needed. It is never removed, so that the indexes of brokers stay valid.
struct Broker {
    /// Empty for this server.
    url: String,
    /// `None` while the connection is down.
    link: Option<Link>,
}

/// A change that the user of a [`Client`] must handle. Each `usize` is the index of a channel.
#[expect(clippy::large_enum_variant, reason = "boxing would allocate for each message")]
pub(super) enum Event {
    /// The channel has a link. Its `PRODUCER` or `SUBSCRIBE` request must be sent now.
    Routed(usize),
    /// The channel was closed, and reconnects.
    Lost(usize),
    /// The channel cannot be opened, and is idle.
    Failed(usize, Refusal),
    /// A request on an open channel has failed.
    Refused(Refusal),
    /// A command and its payload. A channel's first command is the response that has opened it.
    Command(usize, Command, Bytes),
    /// The topics of the session's watcher have changed.
    TopicsChanged(command::WatchTopicsUpdate),
    /// Occurs about once a second.
    Tick,
}

/// The channels of a session, and its links to their brokers.
pub(super) struct Client {
    pub(super) caller: Arc<Caller>,
    /// The buffer space for the large entries that the links have begun to receive.
    pub(super) space: Space,
    /// `Produce` or `Consume`.
    access: Access,
    brokers: Vec<Broker>,
    /// The link to this server after it has ended. A stopping server waits briefly for it to be dropped, which
    /// gives the session time to send its close frame.
    ended_local_link: Option<Link>,
    /// The index of the broker whose link was polled last.
    last_polled: usize,
    channels: Vec<Channel>,
    /// The lookups and connection attempts in progress.
    steps: FuturesUnordered<BoxFuture<'static, Step>>,
    events: VecDeque<Event>,
    next_tick: Instant,
    tick_timer: Timer,
}

impl Client {
    /// Connects to this server. Links to other brokers are opened when a channel needs them.
    pub(super) async fn connect(caller: Arc<Caller>, access: Access) -> Result<Self, Refusal> {
        let link = dial::local(&caller).await?;
        Ok(Self {
            caller,
            space: Space::default(),
            access,
            brokers: vec![Broker { url: String::new(), link: Some(link) }],
            ended_local_link: None,
            last_polled: LOCAL,
            channels: Vec::new(),
            steps: FuturesUnordered::new(),
            events: VecDeque::new(),
            next_tick: Instant::now(),
            tick_timer: Timer::default(),
        })
    }

    /// Sends a request to this server, and returns the response.
    ///
    /// Must be called before a channel is opened, because it takes the next command for the response.
    pub(super) async fn request_locally(&mut self, request: &Command) -> Result<Command, Refusal> {
        debug_assert!(self.channels.iter().all(|channel| channel.state == State::Idle));
        let Some(link) = &mut self.brokers[LOCAL].link else {
            return Err(Refusal::temporary("the connection is closed"));
        };

        link.send(request, &[]);
        match timeout(OPEN_TIMEOUT, link.next()).await.map_err(|_| timed_out())?? {
            Command::Error(error) => Err(refusal_from_wire(error.error, error.message)),
            response => Ok(response),
        }
    }

    /// Returns the number of partitions of `topic`, or 0. Must be called before a channel is opened.
    pub(super) async fn partitions(&mut self, topic: &TopicName, may_create: bool) -> Result<u32, Refusal> {
        let request = message!(command::PartitionedMetadata {
            topic: topic.to_string(),
            auto_creation: Some(may_create)
        });

        match self.request_locally(&Command::PartitionedMetadata(request)).await? {
            Command::PartitionedMetadataResponse(response) if response.failed() => Err(refusal_from_wire(
                response.error.unwrap_or_default(),
                response.message.unwrap_or_default(),
            )),
            Command::PartitionedMetadataResponse(response) => Ok(response.partitions()),
            other => Err(unexpected(&other)),
        }
    }

    /// Adds an idle channel, which gets the next index.
    pub(super) fn add_channel(&mut self, topic: TopicName, retries_if_busy: bool) {
        self.channels.push(Channel {
            topic,
            state: State::Idle,
            backoff: Backoff::new(MIN_BACKOFF, MAX_BACKOFF),
            deadline: Instant::now(),
            retries_if_busy,
        });
    }

    pub(super) fn topic(&self, channel: usize) -> &TopicName {
        &self.channels[channel].topic
    }

    pub(super) fn is_open(&self, channel: usize) -> bool {
        matches!(self.channels[channel].state, State::Open(_))
    }

    /// Returns the number of bytes that the brokers have yet to accept.
    pub(super) fn unwritten_bytes(&self) -> usize {
        self.brokers.iter().filter_map(|broker| broker.link.as_ref()).map(Link::unwritten_bytes).sum()
    }

    /// Returns the size of the large frames that are being received.
    pub(super) fn large_frame_bytes(&self) -> usize {
        self.brokers.iter().filter_map(|broker| broker.link.as_ref()).map(Link::large_frame_bytes).sum()
    }

    /// Makes the links stop waiting for buffer space, until they are next read.
    pub(super) fn cancel_waiting(&mut self) {
        self.brokers.iter_mut().filter_map(|broker| broker.link.as_mut()).for_each(Link::cancel_waiting);
    }

    /// Starts to open `channel` if it is idle.
    pub(super) fn open(&mut self, channel: usize) {
        if self.channels[channel].state == State::Idle {
            // The retries end before the session's own timeout, so that the client sees their cause.
            self.start_attempts(channel, OPEN_TIMEOUT.saturating_sub(2 * MAX_BACKOFF));
        }
    }

    /// Makes `channel` idle, after its broker has removed it.
    pub(super) fn mark_idle(&mut self, channel: usize) {
        self.channels[channel].state = State::Idle;
    }

    /// Queues a command for the broker of `channel`. Does nothing while the channel is reconnecting.
    pub(super) fn send(&mut self, channel: usize, command: &Command, payload: &[u8]) {
        if let State::Requested(broker) | State::Open(broker) = self.channels[channel].state
            && let Some(link) = &mut self.brokers[broker].link
        {
            link.send(command, payload);
        }
    }

    /// Writes queued commands. Returns `true` if a broker has accepted any bytes.
    pub(super) fn flush(&mut self, context: &mut Context<'_>) -> bool {
        let mut has_written = false;
        for link in self.brokers.iter_mut().filter_map(|broker| broker.link.as_mut()) {
            has_written |= link.flush(context);
        }
        has_written
    }

    /// Returns the next event. While `is_paused`, nothing is read from the brokers.
    pub(super) fn poll_event(
        &mut self,
        context: &mut Context<'_>,
        is_paused: bool,
    ) -> Poll<Result<Event, Closure>> {
        loop {
            // Queued events come before the end of the session, because they may include receipts.
            if let Some(event) = self.events.pop_front() {
                return Poll::Ready(Ok(event));
            }
            if self.brokers[LOCAL].link.is_none() {
                return Poll::Ready(Err(self.closure()));
            }

            if !is_paused && self.read_command(context) {
                continue;
            }

            if let Poll::Ready(Some(step)) = self.steps.poll_next_unpin(context) {
                self.on_step(step);
            } else if self.tick_timer.has_passed(self.next_tick, context) {
                self.on_tick(is_paused);
            } else {
                return Poll::Pending;
            }
        }
    }

    /// Closes the channels, and waits until the brokers have handled all earlier commands.
    pub(super) async fn close(&mut self) {
        self.space = Space::default();
        self.cancel_waiting();

        let mut confirmations = Vec::new();
        for (index, broker) in self.brokers.iter_mut().enumerate() {
            let Some(link) = &mut broker.link else { continue };

            let mut requests = 0;
            for (id, channel) in (0..).zip(&self.channels) {
                // The broker may already have opened a channel whose response has not arrived.
                if channel.state == State::Requested(index) || channel.state == State::Open(index) {
                    link.send(&close_request(self.access, id), &[]);
                    requests += 1;
                }
            }
            confirmations.push(wait_until_closed(link, requests));
        }

        let _closed = timeout(CLOSE_TIMEOUT, join_all(confirmations)).await;
    }

    /// Infers why this server has closed the session's link, since the end of a pipe carries no reason.
    fn closure(&self) -> Closure {
        let Caller { gateway, principal, .. } = &*self.caller;
        let service = self.caller.service();
        let denial = self.channels.iter().find_map(|Channel { topic, .. }| {
            let resource = Resource::of_topic(topic, service.topics.is_partition(topic));
            service.security.authorize(&service.catalog, principal, self.access, &resource).err()
        });

        if gateway.entrance.is_closed() {
            Closure::going_away("the server is stopping")
        } else if principal.time_left() == Some(Duration::ZERO) {
            Refusal::new(ErrorCode::Authentication, "the token has expired").into()
        } else if let Some(denial) = denial {
            denial.into()
        } else {
            Refusal::temporary("the broker has closed the connection; its log has the cause").into()
        }
    }

    /// Handles the next command or failure of any link. Returns `false` if no link is ready.
    fn read_command(&mut self, context: &mut Context<'_>) -> bool {
        for _ in 0..self.brokers.len() {
            // The links take turns, so that a busy broker cannot starve the others.
            let broker = (self.last_polled + 1) % self.brokers.len();
            self.last_polled = broker;

            let Some(link) = &mut self.brokers[broker].link else { continue };
            let large_frames = LargeFrames::Reserve(&self.caller.service().buffers, &mut self.space);
            match link.poll_next(context, large_frames) {
                Poll::Ready(Ok((command, payload))) => self.on_command(broker, command, payload),
                Poll::Ready(Err(cause)) => self.on_link_failure(broker, &cause),
                Poll::Pending => continue,
            }
            return true;
        }
        false
    }

    fn on_command(&mut self, broker: usize, command: Command, payload: Bytes) {
        if let Command::WatchTopicsUpdate(update) = command {
            self.events.push_back(Event::TopicsChanged(update));
            return;
        }

        let Some(index) = addressed_channel(&command) else { return };
        let Some(channel) = self.channels.get_mut(index) else { return };

        // The states include the broker, so a late command from a topic's previous owner is ignored.
        if channel.state == State::Requested(broker) {
            match command {
                Command::Error(error) => {
                    self.retry_or_fail(index, refusal_from_wire(error.error, error.message));
                }
                Command::Success(_) | Command::ProducerSuccess(_) => {
                    channel.state = State::Open(broker);
                    self.events.push_back(Event::Command(index, command, payload));
                }
                _ => {}
            }
        } else if channel.state == State::Open(broker) {
            match command {
                Command::Error(error) => {
                    self.events.push_back(Event::Refused(refusal_from_wire(error.error, error.message)));
                }
                Command::CloseConsumer(_) | Command::CloseProducer(_) => self.reconnect(index),
                _ => self.events.push_back(Event::Command(index, command, payload)),
            }
        }
    }

    fn on_tick(&mut self, is_paused: bool) {
        let interval = self.caller.service().limits.keep_alive;
        self.next_tick = Instant::now() + TICK.min(interval / 2);

        for broker in 0..self.brokers.len() {
            if let Some(link) = &mut self.brokers[broker].link
                && !link.keep_alive(interval, is_paused)
            {
                self.on_link_failure(broker, &Refusal::temporary("the topic's owner does not respond"));
            }
        }

        self.events.push_back(Event::Tick);
    }
}

/// Returns the index of the channel that `command` is for, or `None` if sessions ignore its type.
fn addressed_channel(command: &Command) -> Option<usize> {
    let id = match command {
        Command::Message(message) => message.consumer_id,
        Command::SendReceipt(receipt) => receipt.producer_id,
        Command::SendError(error) => error.producer_id,
        Command::Success(response) => response.request_id,
        Command::ProducerSuccess(response) => response.request_id,
        Command::GetLastMessageIdResponse(response) => response.request_id,
        Command::Error(response) => response.request_id,
        Command::ReachedEndOfTopic(notice) => notice.consumer_id,
        Command::CloseConsumer(notice) => notice.consumer_id,
        Command::CloseProducer(notice) => notice.producer_id,
        _ => return None,
    };
    id.try_into().ok()
}

fn close_request(access: Access, id: u64) -> Command {
    let request_id = CLOSE_REQUEST_ID;
    match access {
        Access::Produce => {
            Command::CloseProducer(message!(command::CloseProducer { producer_id: id, request_id }))
        }
        _ => Command::CloseConsumer(message!(command::ConsumerRequest { consumer_id: id, request_id })),
    }
}

/// Discards the input of `link` until the broker has confirmed `requests` close requests, or the link fails.
async fn wait_until_closed(link: &mut Link, mut requests: usize) {
    while requests > 0 {
        match link.next_small().await {
            Ok(Command::Success(response)) if response.request_id == CLOSE_REQUEST_ID => requests -= 1,
            Ok(_) => {}
            Err(_) => return,
        }
    }
}

pub(super) fn timed_out() -> Refusal {
    Refusal::temporary(format!("the broker did not respond within {} seconds", OPEN_TIMEOUT.as_secs()))
}

pub(super) fn unexpected(command: &Command) -> Refusal {
    Refusal::temporary(format!("the broker has sent an unexpected command of type {}", command.kind()))
}
