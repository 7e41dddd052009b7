//! Creates the subscriptions of a run, and attaches and restarts their consumers.

use std::sync::Arc;
use std::time::Duration;

use folio_broker::{
    ConsumerHandle, ConsumerOptions, SubscribeError, Subscription, SubscriptionOptions, Topic,
};
use folio_ledger::wait;

use crate::consumers::{Around, Client, Manner, Rotation, Seat};
use crate::place::Pools;
use crate::run::RunError;
use crate::settings::Restarts;

/// An attached consumer.
struct Seated {
    seat: Seat,
    client: Arc<Client>,
    handle: Arc<ConsumerHandle>,
}

/// All subscriptions with their consumers.
pub(crate) struct Audience {
    around: Arc<Around>,
    /// Indexed by application, then by topic.
    subscriptions: Vec<Vec<Subscription>>,
    seated: Vec<Seated>,
    /// One configuration per consumer thread. The last is for slow consumers, if there are any.
    manners: Vec<Manner>,
    rotation: Rotation,
    /// Number of consumers that were asked to disconnect and have not reconnected yet.
    leaving: usize,
    /// Number of completed consumer restarts.
    pub(crate) restarts: u64,
}

fn refused(error: &SubscribeError) -> RunError {
    RunError::Settings(error.to_string())
}

impl Audience {
    /// Subscribes every application to every topic and attaches the consumers, without granting permits.
    pub(crate) fn open(around: &Arc<Around>, topics: &[Topic], pools: &Pools) -> Result<Self, RunError> {
        let settings = &around.settings;
        let consumers = &settings.consumers;
        let mut options = SubscriptionOptions::new(consumers.sharing.kind());
        (options.is_durable, options.read_batch) = (consumers.is_durable, 1_000);
        let mut subscriptions = Vec::new();
        for application in 0..consumers.applications {
            let subscribe = |topic: &Topic| {
                let name = Seat::subscription(application);
                wait(topic.subscribe(&name, options)).map_err(|error| refused(&error))
            };
            subscriptions.push(topics.iter().map(subscribe).collect::<Result<_, RunError>>()?);
        }
        let manner = |(lane, worker): (usize, &folio_executor::Worker)| Manner {
            worker: worker.clone(),
            lane,
            slow_for: Duration::ZERO,
            stalls_after: None,
        };
        let mut manners: Vec<_> = pools.consumer_workers().enumerate().map(manner).collect();
        if pools.has_slow()
            && let Some(slow) = manners.last_mut()
        {
            slow.slow_for = consumers.slow_for;
        }
        let mut audience = Self {
            around: Arc::clone(around),
            subscriptions,
            seated: Vec::new(),
            manners,
            rotation: Rotation::default(),
            leaving: 0,
            restarts: 0,
        };
        for application in 0..consumers.applications {
            for topic in 0..topics.len() {
                for number in 0..u32::try_from(consumers.count).unwrap_or(u32::MAX) {
                    let seated = audience.seat(Seat { application, topic, number })?;
                    audience.seated.push(seated);
                }
            }
        }
        Ok(audience)
    }

    fn manner(&self, seat: Seat) -> Manner {
        let settings = &self.around.settings;
        let fast = self.manners.len() - usize::from(self.manners.last().is_some_and(is_for_slow));
        let at = if seat.is_slow(settings) { fast } else { (seat.number as usize + seat.topic) % fast };
        Manner { stalls_after: seat.stalls_after(settings), ..self.manners[at].clone() }
    }

    /// Attaches and returns a consumer whose name is derived from `seat`.
    fn seat(&self, seat: Seat) -> Result<Seated, RunError> {
        let client = self.around.client(seat, self.manner(seat));
        let subscription = &self.subscriptions[seat.application][seat.topic];
        let joined = subscription.consumer(ConsumerOptions::named(seat.name()), Arc::clone(&client));
        let handle = Arc::new(joined.map_err(|error| refused(&error))?);
        client.joined(&handle);
        Ok(Seated { seat, client, handle })
    }

    /// Starts delivery by granting every consumer its initial permits.
    pub(crate) fn begin(&self) {
        for seated in &self.seated {
            seated.handle.flow(self.around.settings.consumers.receive_queue);
        }
    }

    /// Asks the next group of consumers in each subscription to disconnect.
    ///
    /// Does nothing until the previous group has reconnected.
    pub(crate) fn restart(&mut self, restarts: Restarts) {
        if self.leaving > 0 {
            return;
        }
        let is_due = self.rotation.advance(self.around.settings.consumers.count, restarts.fraction);
        for seated in self.seated.iter().filter(|seated| is_due(seated.seat)) {
            seated.client.leave();
            self.leaving += 1;
        }
    }

    /// Returns whether an Exclusive or Failover subscription is waiting for a consumer to become active.
    pub(crate) fn awaits_takeover(&self) -> bool {
        let has_active = |subscription: &Subscription| {
            subscription.statistics().consumers.iter().any(|consumer| consumer.is_active)
        };
        self.around.settings.consumers.sharing.gives_all_to_one()
            && !self.subscriptions.iter().flatten().all(has_active)
    }

    /// Reconnects the consumers that have disconnected, under the same names.
    pub(crate) fn return_to_seats(&mut self) -> Result<(), RunError> {
        if self.leaving == 0 {
            return Ok(());
        }
        for at in 0..self.seated.len() {
            if self.seated[at].client.has_left() {
                let seated = self.seat(self.seated[at].seat)?;
                seated.handle.flow(self.around.settings.consumers.receive_queue);
                self.seated[at] = seated;
                self.leaving -= 1;
                self.restarts += 1;
            }
        }
        Ok(())
    }

    /// Returns the total backlog of all subscriptions.
    pub(crate) fn backlog(&self) -> u64 {
        let all = self.subscriptions.iter().flatten();
        all.map(|subscription| subscription.statistics().backlog).sum()
    }
}

fn is_for_slow(manner: &Manner) -> bool {
    !manner.slow_for.is_zero()
}
