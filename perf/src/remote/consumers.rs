//! Consumers over TCP: one task and one connection each, spread over the consumer threads.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use folio_client::{Consumer, Delivery, Error, InitialPosition, MessageId, SubscriptionType};
use folio_ledger::Position;
use folio_sync::time::Clock;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use super::{Session, runtime};
use crate::application::Arrival;
use crate::consumers::{Rotation, Seat, group_size};
use crate::kind::Sharing;
use crate::payload::{KeyFormat, decode_keyed_entry};
use crate::run::RunError;
use crate::settings::{Acknowledge, Restarts};

/// A request to a consumer's task. Closing the channel closes the consumer.
#[derive(Clone, Copy, Debug)]
enum Request {
    Start,
    Restart,
}

struct Handle {
    seat: Seat,
    requests: mpsc::UnboundedSender<Request>,
    task: JoinHandle<()>,
}

/// The numbers of restarts that were requested and that have completed.
#[derive(Debug, Default)]
struct RestartCounts {
    requested: u64,
    completed: Arc<AtomicU64>,
}

/// All consumers of a run.
pub(super) struct Consumers {
    session: Arc<Session>,
    handles: Vec<Handle>,
    rotation: Rotation,
    restarts: RestartCounts,
    /// One runtime with one worker for each consumer thread.
    runtimes: Vec<Runtime>,
}

impl Consumers {
    /// Connects every consumer, without granting permits.
    pub(super) fn subscribe(session: &Arc<Session>) -> Result<Self, RunError> {
        let runtime = |index| {
            Builder::new_multi_thread()
                .worker_threads(1)
                .thread_name(format!("consumer-{index}"))
                .enable_all()
                .build()
        };
        let runtimes =
            (0..session.around.settings.consumers.threads).map(runtime).collect::<Result<_, _>>()?;
        let (handles, rotation, restarts) = Default::default();
        let mut consumers = Self { session: Arc::clone(session), handles, rotation, restarts, runtimes };
        let count = u32::try_from(session.around.settings.consumers.count).unwrap_or(u32::MAX);
        for first in first_seats(session) {
            for number in 0..count {
                if let Err(error) = consumers.add(Seat { number, ..first }) {
                    // The first error explains a failure to clean up, too.
                    let _cleaned = consumers.finish();
                    return Err(error);
                }
            }
        }
        Ok(consumers)
    }

    fn add(&mut self, seat: Seat) -> Result<(), RunError> {
        let lane = self.handles.len() % self.runtimes.len();
        let consumer = self.runtimes[lane].block_on(connect(&self.session, seat));
        let consumer =
            consumer.map_err(|error| RunError::Server(format!("cannot create {}: {error}", seat.name())))?;
        let (requests, inbox) = mpsc::unbounded_channel();
        let (session, restarts) = (Arc::clone(&self.session), Arc::clone(&self.restarts.completed));
        let mut receiver = Receiver { session, seat, lane, restarts, ids: Vec::new(), used: 0 };
        let task = self.runtimes[lane].spawn(async move {
            if let Err(error) = receiver.run(consumer, inbox).await {
                receiver.session.fail(&seat.name(), &error);
            }
        });
        self.handles.push(Handle { seat, requests, task });
        Ok(())
    }

    /// Grants every consumer its initial permits.
    pub(super) fn start(&self) {
        for handle in &self.handles {
            // A task that has ended has reported why.
            let _sent = handle.requests.send(Request::Start);
        }
    }

    /// Asks the next group of consumers in each subscription to reconnect, unless the last is still doing so.
    pub(super) fn restart(&mut self, restarts: Restarts) {
        if self.restarts() < self.restarts.requested {
            return;
        }
        let is_due = self.rotation.advance(self.session.around.settings.consumers.count, restarts.fraction);
        for handle in self.handles.iter().filter(|handle| is_due(handle.seat)) {
            self.restarts.requested += u64::from(handle.requests.send(Request::Restart).is_ok());
        }
    }

    /// Returns the number of completed restarts.
    pub(super) fn restarts(&self) -> u64 {
        // Relaxed: the counter publishes no other data.
        self.restarts.completed.load(Ordering::Relaxed)
    }

    /// Closes the consumers and deletes their subscriptions, so that the server can discard the messages.
    pub(super) fn finish(self) -> Result<(), String> {
        let session = &self.session;
        let (seats, tasks): (Vec<_>, Vec<_>) =
            self.handles.into_iter().map(|handle| (handle.seat, handle.task)).unzip();
        runtime().map_err(|error| error.to_string())?.block_on(async {
            for task in tasks {
                task.await.map_err(|error| error.to_string())?;
            }
            let is_durable = session.around.settings.consumers.is_durable;
            for seat in seats.into_iter().filter(|seat| is_durable && seat.number == 0) {
                let unsubscribe = async { connect(session, seat).await?.unsubscribe().await };
                unsubscribe.await.map_err(|error| error.to_string())?;
            }
            Ok(())
        })
    }
}

/// Returns the first consumer of each subscription.
fn first_seats(session: &Session) -> impl Iterator<Item = Seat> {
    let settings = &session.around.settings;
    (0..settings.consumers.applications)
        .flat_map(|application| (0..settings.topics).map(move |topic| Seat { application, topic, number: 0 }))
}

async fn connect(session: &Session, seat: Seat) -> Result<Consumer, Error> {
    let settings = &session.around.settings.consumers;
    let subscription_type = match settings.sharing {
        Sharing::Exclusive => SubscriptionType::Exclusive,
        Sharing::Failover => SubscriptionType::Failover,
        Sharing::Shared => SubscriptionType::Shared,
        Sharing::KeyShared => SubscriptionType::KeyShared,
    };
    let builder = session.client.consumer(&session.topic(seat.topic), &Seat::subscription(seat.application));
    builder
        .name(seat.name())
        .subscription_type(subscription_type)
        .initial_position(InitialPosition::Earliest)
        .durable(settings.is_durable)
        .subscribe()
        .await
}

/// The state of one consumer's task.
struct Receiver {
    session: Arc<Session>,
    seat: Seat,
    /// The index of the consumer's thread.
    lane: usize,
    restarts: Arc<AtomicU64>,
    /// The verified entries that have yet to be acknowledged.
    ids: Vec<MessageId>,
    /// Permits used and not yet replenished.
    used: u32,
}

impl Receiver {
    async fn run(
        &mut self,
        mut consumer: Consumer,
        mut requests: mpsc::UnboundedReceiver<Request>,
    ) -> Result<(), Error> {
        let receive_queue = self.session.around.settings.consumers.receive_queue;
        let (mut deliveries, mut initial_permits) = (Vec::new(), 0);
        loop {
            let request = tokio::select! {
                biased;
                request = requests.recv() => request,
                received = consumer.receive(&mut deliveries) => {
                    received?;
                    self.process(&mut consumer, &deliveries, &requests).await?;
                    deliveries.clear();
                    continue;
                }
            };
            match request {
                Some(Request::Start) => initial_permits = receive_queue,
                Some(Request::Restart) => {
                    consumer.close().await?;
                    consumer = connect(&self.session, self.seat).await?;
                    self.used = 0;
                    // Relaxed: the counter publishes no other data.
                    self.restarts.fetch_add(1, Ordering::Relaxed);
                }
                None => return consumer.close().await,
            }
            consumer.flow(initial_permits);
        }
    }

    /// Verifies and acknowledges `deliveries`, and replenishes the permits once half are used.
    async fn process(
        &mut self,
        consumer: &mut Consumer,
        mut deliveries: &[Delivery],
        requests: &mpsc::UnboundedReceiver<Request>,
    ) -> Result<(), Error> {
        let around = Arc::clone(&self.session.around);
        let settings = &around.settings;
        if let Some(after) = self.seat.stalls_after(settings) {
            let more = after.saturating_sub(around.applications[self.seat.application].unique());
            deliveries = &deliveries[..deliveries.len().min(usize::try_from(more).unwrap_or(usize::MAX))];
        }
        let slow_for = if self.seat.is_slow(settings) { settings.consumers.slow_for } else { Duration::ZERO };
        // A slow consumer could otherwise delay the end of an aborted run by its whole receive queue.
        for group in deliveries.chunks(group_size(slow_for)).take_while(|_| !requests.is_closed()) {
            if !slow_for.is_zero() {
                consumer.flush().await?;
                tokio::time::sleep(slow_for * u32::try_from(group.len()).unwrap_or(u32::MAX)).await;
            }
            self.verify(group);
            match settings.consumers.acknowledge {
                Acknowledge::Together => consumer.acknowledge(&self.ids),
                Acknowledge::Each => self.ids.chunks(1).for_each(|id| consumer.acknowledge(id)),
                Acknowledge::Cumulative => {
                    if let Some(id) = self.ids.last() {
                        consumer.acknowledge_cumulative(*id);
                    }
                }
            }
            self.ids.clear();
        }
        if self.used >= (settings.consumers.receive_queue / 2).max(1) {
            consumer.flow(std::mem::take(&mut self.used));
        }
        Ok(())
    }

    fn verify(&mut self, deliveries: &[Delivery]) {
        let around = &self.session.around;
        let application = &around.applications[self.seat.application];
        let lane = &application.lanes[self.lane];
        let now = around.clock.now().as_nanos();
        let mut latency = lane.latency.lock();
        let mut recorder = latency.at(now, &application.latency);
        let mut count = 0;
        let mut unique = 0;
        for Delivery { id, entry, .. } in deliveries {
            let position = Position { ledger: id.ledger, entry: id.entry };
            let arrival = Arrival { topic: self.seat.topic, position, consumer: self.seat.number };
            decode_keyed_entry(entry, KeyFormat::Text, |fields| {
                if let Some(fields) = &fields {
                    recorder.record(fields.sent_nanos, now);
                }
                unique += u64::from(application.arrived(arrival, fields));
                count += 1;
            });
            self.ids.push(*id);
        }
        self.used = self.used.saturating_add(count);
        // Relaxed: the counter publishes no other data.
        lane.unique.fetch_add(unique, Ordering::Relaxed);
    }
}
