//! Keeps a session's producers or consumers connected to the owners of their topics.
//!
//! Each is a *channel*, whose index is its producer or consumer ID and the ID of its requests. A channel
//! reconnects when a broker closes it or its link fails. The session ends when its link to this server does.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use folio_service::cluster::Owner;
use folio_service::names::TopicName;
use folio_service::refusal::Refusal;
use folio_service::security::{Access, Resource};
use folio_wire::message;
use folio_wire::protocol::Command;
use folio_wire::protocol::command::{self, ErrorCode};
use futures_util::future::{BoxFuture, join_all};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::time::{Instant, sleep, timeout};

use super::link::{Link, choose_url, refusal};
use super::session::Closure;
use super::{Caller, Timer};

/// How long opening a session may take.
pub(super) const OPEN_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a channel tries to reconnect.
const RECONNECT_TIME: Duration = Duration::from_secs(120);
const FIRST_RETRY: Duration = Duration::from_millis(50);
const MAX_RETRY: Duration = Duration::from_secs(1);
const CLOSE_TIMEOUT: Duration = Duration::from_secs(3);
const TICK: Duration = Duration::from_secs(1);
/// The index of the link to this server.
const HOME: usize = 0;
/// The ID of a request that is not a channel's.
const LAST_REQUEST: u64 = u64::MAX - 1;

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Idle,
    Resolving,
    /// Waits for the link with this index.
    Dialing(usize),
    Requested(usize),
    Open(usize),
}

struct Channel {
    topic: TopicName,
    state: State,
    /// The pause before the next attempt.
    pause: Duration,
    /// The time after which a failed attempt is not repeated.
    deadline: Instant,
    /// Whether its name may be held by a producer or consumer that is about to leave.
    retries_busy: bool,
}

enum Step {
    /// A channel's owner was looked up. `None` stands for this server.
    Resolved(usize, Result<Option<String>, Refusal>),
    Dialed(usize, Result<Link, Refusal>),
}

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
    /// A command for a channel. The first is the response that has opened it.
    Command(usize, Command, Bytes),
    /// The topics of the session's watcher have changed.
    Topics(command::WatchTopicsUpdate),
    /// Occurs about once a second.
    Tick,
}

pub(super) struct Client {
    pub(super) caller: Arc<Caller>,
    /// `Produce` or `Consume`.
    access: Access,
    /// The URL of each broker that was needed, and its link unless that is down.
    links: Vec<(String, Option<Link>)>,
    /// The link to this server after it has ended. A stopping server waits briefly for it to be dropped, which
    /// gives the session time to send its close frame.
    ended_home: Option<Link>,
    /// The link that is read first.
    turn: usize,
    channels: Vec<Channel>,
    steps: FuturesUnordered<BoxFuture<'static, Step>>,
    events: VecDeque<Event>,
    next_tick: Instant,
    timer: Timer,
}

impl Client {
    pub(super) async fn connect(caller: Arc<Caller>, access: Access) -> Result<Self, Refusal> {
        let links = vec![(String::new(), Some(Link::home(&caller).await?))];
        let (ended_home, turn, channels, steps, events, timer) = Default::default();
        Ok(Self {
            caller,
            access,
            links,
            ended_home,
            turn,
            channels,
            steps,
            events,
            next_tick: Instant::now(),
            timer,
        })
    }

    /// Sends a request to this server, and returns the response. Must be called before a channel is opened.
    pub(super) async fn ask_home(&mut self, request: &Command) -> Result<Command, Refusal> {
        let home =
            self.links[HOME].1.as_mut().ok_or_else(|| Refusal::temporary("the connection is closed"))?;
        home.send(request, &[]);
        match timeout(OPEN_TIMEOUT, home.next()).await.map_err(|_| timed_out())?? {
            Command::Error(error) => Err(refusal(error.error, error.message)),
            response => Ok(response),
        }
    }

    /// Returns the number of partitions of `topic`, or 0. Must be called before a channel is opened.
    pub(super) async fn partitions(&mut self, topic: &TopicName, may_create: bool) -> Result<u32, Refusal> {
        let (topic, auto_creation) = (topic.to_string(), Some(may_create));
        let request = message!(command::PartitionedMetadata { topic, auto_creation });
        match self.ask_home(&Command::PartitionedMetadata(request)).await? {
            Command::PartitionedMetadataResponse(response) if response.failed() => {
                Err(refusal(response.error.unwrap_or_default(), response.message.unwrap_or_default()))
            }
            Command::PartitionedMetadataResponse(response) => Ok(response.partitions()),
            other => Err(unexpected(&other)),
        }
    }

    /// Adds an idle channel.
    pub(super) fn add(&mut self, topic: TopicName, retries_busy: bool) {
        let (state, pause, deadline) = (State::Idle, Duration::ZERO, Instant::now());
        self.channels.push(Channel { topic, state, pause, deadline, retries_busy });
    }

    pub(super) fn topic(&self, channel: usize) -> &TopicName {
        &self.channels[channel].topic
    }

    pub(super) fn is_open(&self, channel: usize) -> bool {
        matches!(self.channels[channel].state, State::Open(_))
    }

    /// Returns the number of bytes that the brokers have yet to accept.
    pub(super) fn unwritten(&self) -> usize {
        self.links.iter().filter_map(|(_, link)| link.as_ref()).map(Link::unwritten).sum()
    }

    /// Starts to open `channel` if it is idle.
    pub(super) fn open(&mut self, channel: usize) {
        if self.channels[channel].state == State::Idle {
            // A little less than the session has, so that the cause is reported instead of a timeout.
            self.restart(channel, OPEN_TIMEOUT.saturating_sub(2 * MAX_RETRY));
        }
    }

    /// Makes `channel` idle, after its broker has removed it.
    pub(super) fn forget(&mut self, channel: usize) {
        self.channels[channel].state = State::Idle;
    }

    /// Queues a command for the broker of `channel`. Does nothing while the channel is reconnecting.
    pub(super) fn send(&mut self, channel: usize, command: &Command, payload: &[u8]) {
        if let State::Requested(link) | State::Open(link) = self.channels[channel].state
            && let Some(link) = &mut self.links[link].1
        {
            link.send(command, payload);
        }
    }

    /// Writes queued commands. Returns `true` if a broker has accepted any bytes.
    pub(super) fn flush(&mut self, context: &mut Context<'_>) -> bool {
        let links = self.links.iter_mut().filter_map(|(_, link)| link.as_mut());
        links.fold(false, |has_written, link| link.flush(context) | has_written)
    }

    /// Returns the next event. While `is_paused`, nothing is read from the brokers.
    pub(super) fn poll_event(
        &mut self,
        context: &mut Context<'_>,
        is_paused: bool,
    ) -> Poll<Result<Event, Closure>> {
        loop {
            if let Some(event) = self.events.pop_front() {
                return Poll::Ready(Ok(event));
            } else if self.links[HOME].1.is_none() {
                return Poll::Ready(Err(self.closure()));
            } else if !is_paused && self.read(context) {
            } else if let Poll::Ready(Some(step)) = self.steps.poll_next_unpin(context) {
                self.on_step(step);
            } else if self.timer.has_passed(self.next_tick, context) {
                self.on_tick(is_paused);
            } else {
                return Poll::Pending;
            }
        }
    }

    /// Closes the channels, and waits until the brokers have handled all earlier commands.
    pub(super) async fn close(&mut self) {
        let (access, channels) = (self.access, &self.channels);
        let close = |index: usize, link: &'_ mut Link| {
            let states = channels.iter().map(|channel| channel.state).zip(0..);
            let used =
                states.filter(|(state, _)| [State::Requested(index), State::Open(index)].contains(state));
            let request_id = LAST_REQUEST;
            let commands = used.map(|(_, id)| match access {
                Access::Produce => {
                    Command::CloseProducer(message!(command::CloseProducer { producer_id: id, request_id }))
                }
                _ => {
                    Command::CloseConsumer(message!(command::ConsumerRequest { consumer_id: id, request_id }))
                }
            });
            commands.map(|command| link.send(&command, &[])).count()
        };
        let mut closing = Vec::new();
        for (index, (_, link)) in self.links.iter_mut().enumerate() {
            let Some(link) = link else { continue };
            let mut pending = close(index, link);
            closing.push(async move {
                while pending > 0
                    && let Ok(command) = link.next().await
                {
                    let is_done =
                        matches!(command, Command::Success(done) if done.request_id == LAST_REQUEST);
                    pending -= usize::from(is_done);
                }
            });
        }
        let _closed = timeout(CLOSE_TIMEOUT, join_all(closing)).await;
    }

    /// Returns the reason why this server has closed the session's connection.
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

    /// Handles one command or failure of a link. Returns `false` if there is none.
    fn read(&mut self, context: &mut Context<'_>) -> bool {
        for _ in 0..self.links.len() {
            self.turn = (self.turn + 1) % self.links.len();
            let Some(link) = &mut self.links[self.turn].1 else { continue };
            match link.poll_next(context) {
                Poll::Ready(Ok((command, payload))) => self.on_command(self.turn, command, payload),
                Poll::Ready(Err(cause)) => self.on_link_failure(self.turn, &cause),
                Poll::Pending => continue,
            }
            return true;
        }
        false
    }

    fn on_command(&mut self, link: usize, command: Command, payload: Bytes) {
        let id = match &command {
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
            Command::WatchTopicsUpdate(update) => {
                return self.events.push_back(Event::Topics(update.clone()));
            }
            _ => return,
        };
        let index = usize::try_from(id).unwrap_or(usize::MAX);
        let Some(channel) = self.channels.get_mut(index) else { return };
        let is_open = channel.state == State::Open(link);
        match command {
            Command::Error(error) if channel.state == State::Requested(link) => {
                self.retry(index, refusal(error.error, error.message));
            }
            Command::Success(_) | Command::ProducerSuccess(_) if channel.state == State::Requested(link) => {
                channel.state = State::Open(link);
                self.events.push_back(Event::Command(index, command, payload));
            }
            _ if !is_open => {}
            Command::Error(error) => {
                self.events.push_back(Event::Refused(refusal(error.error, error.message)));
            }
            Command::CloseConsumer(_) | Command::CloseProducer(_) => self.reconnect(index),
            _ => self.events.push_back(Event::Command(index, command, payload)),
        }
    }

    fn on_link_failure(&mut self, link: usize, cause: &Refusal) {
        let ended = self.links[link].1.take();
        if link == HOME {
            self.ended_home = ended;
            return;
        }
        for index in 0..self.channels.len() {
            match self.channels[index].state {
                State::Open(used) if used == link => self.reconnect(index),
                State::Dialing(used) | State::Requested(used) if used == link => {
                    self.retry(index, cause.clone());
                }
                _ => {}
            }
        }
    }

    fn on_tick(&mut self, is_paused: bool) {
        let interval = self.caller.service().limits.keep_alive;
        self.next_tick = Instant::now() + TICK.min(interval / 2);
        for index in 0..self.links.len() {
            if self.links[index].1.as_mut().is_some_and(|link| !link.keep_alive(interval, is_paused)) {
                self.on_link_failure(index, &Refusal::temporary("the topic's owner does not respond"));
            }
        }
        self.events.push_back(Event::Tick);
    }

    fn on_step(&mut self, step: Step) {
        match step {
            Step::Resolved(channel, Err(refusal)) => self.retry(channel, refusal),
            Step::Resolved(channel, Ok(url)) => {
                let url = url.unwrap_or_default();
                let link = self.links.iter().position(|(known, _)| *known == url).unwrap_or_else(|| {
                    self.links.push((url.clone(), None));
                    self.links.len() - 1
                });
                if self.links[link].1.is_some() {
                    return self.route(channel, link);
                }
                if !self.channels.iter().any(|channel| channel.state == State::Dialing(link)) {
                    let caller = Arc::clone(&self.caller);
                    self.steps
                        .push(async move { Step::Dialed(link, Link::remote(&caller, &url).await) }.boxed());
                }
                self.channels[channel].state = State::Dialing(link);
            }
            Step::Dialed(link, Err(refusal)) => self.on_link_failure(link, &refusal),
            Step::Dialed(link, Ok(dialed)) => {
                self.links[link].1 = Some(dialed);
                for channel in 0..self.channels.len() {
                    if self.channels[channel].state == State::Dialing(link) {
                        self.route(channel, link);
                    }
                }
            }
        }
    }

    fn route(&mut self, channel: usize, link: usize) {
        self.channels[channel].state = State::Requested(link);
        self.events.push_back(Event::Routed(channel));
    }

    fn reconnect(&mut self, channel: usize) {
        self.channels[channel].retries_busy = true;
        self.events.push_back(Event::Lost(channel));
        self.restart(channel, RECONNECT_TIME);
    }

    fn restart(&mut self, index: usize, time: Duration) {
        let channel = &mut self.channels[index];
        (channel.pause, channel.deadline) = (Duration::ZERO, Instant::now() + time);
        self.resolve(index);
    }

    fn retry(&mut self, index: usize, refusal: Refusal) {
        let channel = &mut self.channels[index];
        let is_temporary = match refusal.code {
            ErrorCode::ServiceNotReady | ErrorCode::TooManyRequests => true,
            ErrorCode::ProducerBusy | ErrorCode::ConsumerBusy => channel.retries_busy,
            _ => false,
        };
        if is_temporary && Instant::now() < channel.deadline {
            channel.pause = (channel.pause * 2).clamp(FIRST_RETRY, MAX_RETRY);
            self.resolve(index);
        } else {
            channel.state = State::Idle;
            self.events.push_back(Event::Failed(index, refusal));
        }
    }

    fn resolve(&mut self, index: usize) {
        let channel = &mut self.channels[index];
        channel.state = State::Resolving;
        let (caller, topic, pause) = (Arc::clone(&self.caller), channel.topic.clone(), channel.pause);
        let owner = async move {
            if !pause.is_zero() {
                sleep(pause).await;
            }
            let owner = timeout(OPEN_TIMEOUT, caller.service().member.owner(&topic)).await;
            match owner.map_err(|_| timed_out())?? {
                Owner::This => Ok(None),
                Owner::Other(urls) => choose_url(&caller, urls).map(Some),
            }
        };
        self.steps.push(owner.map(move |owner| Step::Resolved(index, owner)).boxed());
    }
}

pub(super) fn timed_out() -> Refusal {
    Refusal::temporary(format!("the broker did not respond within {} seconds", OPEN_TIMEOUT.as_secs()))
}

pub(super) fn unexpected(command: &Command) -> Refusal {
    Refusal::temporary(format!("the broker has sent an unexpected command of type {}", command.kind()))
}
