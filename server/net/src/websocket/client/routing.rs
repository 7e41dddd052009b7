//! Finds the owner of each channel's topic, connects to it, and retries after failures.

use std::sync::Arc;
use std::time::Duration;

use folio_service::cluster::Owner;
use folio_service::names::TopicName;
use folio_service::refusal::Refusal;
use folio_wire::protocol::command::ErrorCode;
use tokio::time::{Instant, sleep, timeout};

use super::{Broker, Client, Event, LOCAL, OPEN_TIMEOUT, State, timed_out};
use crate::websocket::link::Link;
use crate::websocket::{Caller, dial};

/// How long a channel tries to reconnect.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(120);
pub(super) const MIN_BACKOFF: Duration = Duration::from_millis(50);
pub(super) const MAX_BACKOFF: Duration = Duration::from_secs(1);

/// The result of an asynchronous step towards opening a channel.
pub(super) enum Step {
    /// The owner of a channel's topic was looked up. A `url` of `None` stands for this server.
    Resolved { channel: usize, url: Result<Option<String>, Refusal> },
    /// An attempt to connect to a broker has ended.
    Dialed { broker: usize, link: Result<Link, Refusal> },
}

impl Client {
    /// Starts to open a channel, and allows retries for `retry_time`.
    pub(super) fn start_attempts(&mut self, index: usize, retry_time: Duration) {
        let channel = &mut self.channels[index];
        channel.backoff.reset();
        channel.deadline = Instant::now() + retry_time;
        self.resolve(index, Duration::ZERO);
    }

    /// Reports that an open channel was lost, and starts to open it again.
    pub(super) fn reconnect(&mut self, channel: usize) {
        // The broker may not yet have removed this channel's previous producer or consumer.
        self.channels[channel].retries_if_busy = true;
        self.events.push_back(Event::Lost(channel));
        self.start_attempts(channel, RECONNECT_TIMEOUT);
    }

    /// Repeats a failed attempt, unless `refusal` is permanent or the channel's deadline has passed.
    pub(super) fn retry_or_fail(&mut self, index: usize, refusal: Refusal) {
        let channel = &mut self.channels[index];
        let is_temporary = match refusal.code {
            ErrorCode::ServiceNotReady | ErrorCode::TooManyRequests => true,
            ErrorCode::ProducerBusy | ErrorCode::ConsumerBusy => channel.retries_if_busy,
            _ => false,
        };

        if is_temporary && Instant::now() < channel.deadline {
            // Each attempt starts with a lookup, because the topic may have moved.
            let delay = channel.backoff.next_delay();
            self.resolve(index, delay);
        } else {
            channel.state = State::Idle;
            self.events.push_back(Event::Failed(index, refusal));
        }
    }

    pub(super) fn on_link_failure(&mut self, broker: usize, cause: &Refusal) {
        let link = self.brokers[broker].link.take();
        if broker == LOCAL {
            // No channel reconnects, because `poll_event` now ends the session.
            self.ended_local_link = link;
            return;
        }

        for channel in 0..self.channels.len() {
            let state = self.channels[channel].state;
            if state == State::Open(broker) {
                self.reconnect(channel);
            } else if state == State::Dialing(broker) || state == State::Requested(broker) {
                self.retry_or_fail(channel, cause.clone());
            }
        }
    }

    pub(super) fn on_step(&mut self, step: Step) {
        match step {
            Step::Resolved { channel, url: Ok(url) } => self.on_resolved(channel, url.unwrap_or_default()),
            Step::Resolved { channel, url: Err(refusal) } => self.retry_or_fail(channel, refusal),
            Step::Dialed { broker, link: Ok(link) } => self.on_dialed(broker, link),
            Step::Dialed { broker, link: Err(refusal) } => self.on_link_failure(broker, &refusal),
        }
    }

    /// Starts to look up the owner of a channel's topic, after `delay`.
    fn resolve(&mut self, index: usize, delay: Duration) {
        let channel = &mut self.channels[index];
        channel.state = State::Resolving;

        let caller = Arc::clone(&self.caller);
        let topic = channel.topic.clone();
        self.steps.push(Box::pin(async move {
            if !delay.is_zero() {
                sleep(delay).await;
            }
            Step::Resolved { channel: index, url: owner_url(&caller, &topic).await }
        }));
    }

    fn on_resolved(&mut self, channel: usize, url: String) {
        let broker = self.brokers.iter().position(|known| known.url == url).unwrap_or_else(|| {
            self.brokers.push(Broker { url: url.clone(), link: None });
            self.brokers.len() - 1
        });
        if self.brokers[broker].link.is_some() {
            self.route(channel, broker);
            return;
        }

        // The channels of a broker share one link, so only the first of them dials.
        let is_dialing = self.channels.iter().any(|other| other.state == State::Dialing(broker));
        if !is_dialing {
            let caller = Arc::clone(&self.caller);
            let dialing = async move { Step::Dialed { broker, link: dial::remote(&caller, &url).await } };
            self.steps.push(Box::pin(dialing));
        }
        self.channels[channel].state = State::Dialing(broker);
    }

    fn on_dialed(&mut self, broker: usize, link: Link) {
        self.brokers[broker].link = Some(link);

        for channel in 0..self.channels.len() {
            if self.channels[channel].state == State::Dialing(broker) {
                self.route(channel, broker);
            }
        }
    }

    fn route(&mut self, channel: usize, broker: usize) {
        self.channels[channel].state = State::Requested(broker);
        self.events.push_back(Event::Routed(channel));
    }
}

/// Returns the URL of the broker that owns `topic`, or `None` if this server does.
async fn owner_url(caller: &Caller, topic: &TopicName) -> Result<Option<String>, Refusal> {
    let lookup = timeout(OPEN_TIMEOUT, caller.service().member.owner(topic));
    match lookup.await.map_err(|_| timed_out())?? {
        Owner::This => Ok(None),
        Owner::Other(urls) => dial::choose_url(caller, urls).map(Some),
    }
}
