//! The task that acts on the markers and the replicated subscriptions of one topic.
//!
//! It compares positions periodically, so that publishing and acknowledging need not notify it.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use folio_broker::ledger::LedgerState;
use folio_broker::{Position, Subscription, SubscriptionReplication, Topic};
use tokio::time::{Instant, timeout};

use super::follow::Follower;
use super::place;
use super::report::Reporter;
use super::snapshots::Snapshots;
use super::turns::Turns;
use crate::refusal::Refusal;
use crate::replication::markers::{Exchange, Inbox, Marker, Place, Request, Source, remote_cursors};
use crate::service::Service;

/// The responses that may wait for the replication backlog. The oldest is dropped first.
const MAX_ANSWERS: usize = 64;
/// The pairs of a subscription and a sender whose updates are retained. Those of further pairs are dropped.
const MAX_FOLLOWERS: usize = 100_000;

pub(super) struct Context {
    pub(super) service: Arc<Service>,
    pub(super) exchange: Arc<Exchange>,
}

impl Context {
    pub(super) fn topic(&self) -> &Topic {
        &self.exchange.topic
    }

    /// Returns the name of the local cluster.
    pub(super) fn cluster(&self) -> &str {
        &self.service.settings.cluster
    }

    fn is_active(&self) -> bool {
        let state = self.topic().ledger().state();
        !matches!(state, LedgerState::Closed | LedgerState::Fenced | LedgerState::FencedForDeletion)
    }
}

/// A response that waits until the requester has all entries up to `last`.
struct Answer {
    request: Request,
    last: Position,
}

struct Controller {
    reporters: BTreeMap<String, Reporter>,
    /// Keyed by the subscription and the sender.
    followers: BTreeMap<(String, String), Follower>,
    snapshots: Snapshots,
    answers: VecDeque<Answer>,
    /// When the subscriptions were last reported.
    reported_at: Option<Instant>,
    /// Whether the store's marks have been read since the topic was opened.
    has_read_losses: bool,
    /// The last failure, which is not logged again.
    logged: String,
}

pub(super) async fn run(service: Arc<Service>, exchange: Arc<Exchange>, turns: Arc<Turns>) {
    let context = Context { service, exchange };
    let mut controller = Controller {
        reporters: BTreeMap::new(),
        followers: BTreeMap::new(),
        snapshots: Snapshots::load(context.topic()),
        answers: VecDeque::new(),
        reported_at: None,
        has_read_losses: false,
        logged: String::new(),
    };

    // A subscription passes a snapshot soon after it is taken, and should not wait for the next one.
    let period = context.service.settings.snapshot_interval / 2;
    loop {
        let inbox = context.exchange.take_inbox();
        let mut is_needed = context.is_active();
        if is_needed {
            // Markers must not trigger reports, or two clusters with consumers would exchange them without pause.
            let is_due = controller.reported_at.is_none_or(|reported_at| reported_at.elapsed() >= period);
            let must_report = is_due || controller.reporters.is_empty();
            controller.step(&context, inbox, must_report).await;
            is_needed = controller.is_needed(&context);
        }
        if !is_needed {
            // Before leaving, because a successor can start at once.
            context.service.stats.positions.set(context.topic(), BTreeMap::new());
            if context.exchange.try_leave() {
                return;
            }
        }

        let elapsed = controller.reported_at.map_or_default(|reported_at| reported_at.elapsed());
        let _elapsed = timeout(period.saturating_sub(elapsed), context.exchange.changed.notified()).await;
        turns.wait().await;
    }
}

impl Controller {
    fn is_needed(&self, context: &Context) -> bool {
        let has_work = !self.reporters.is_empty() || !self.followers.is_empty() || !self.answers.is_empty();
        let has_sources = || context.exchange.sources().values().any(Source::is_connected);
        has_work && (has_sources() || !context.topic().remotes().is_empty())
    }

    async fn step(&mut self, context: &Context, inbox: Inbox, must_report: bool) {
        // Without the setting, the controller only records why positions are not sent.
        let inbox = if context.service.settings.replicates_subscriptions { inbox } else { Inbox::default() };
        for response in inbox.responses {
            self.snapshots.on_response(context, response);
        }
        for (key, update) in inbox.updates {
            if self.followers.len() < MAX_FOLLOWERS || self.followers.contains_key(&key) {
                self.followers.entry(key).or_default().receive(update, context.cluster());
            }
        }
        for request in inbox.requests {
            if self.answers.len() == MAX_ANSWERS {
                self.answers.pop_front();
            }
            self.answers
                .push_back(Answer { request, last: context.topic().ledger().before(Position::LATEST) });
        }

        // Whatever fails is tried again in the next step.
        let mut result = self.answer(context).await;
        if must_report {
            self.reported_at = Some(Instant::now());
            result = result.and(self.report(context).await);
        }
        result = result.and(self.follow(context).await);

        if let Err(Refusal { message, .. }) = result
            && message != self.logged
            && context.is_active()
        {
            tracing::warn!(topic = context.topic().name(), error = message, "cannot replicate subscriptions");
            self.logged = message;
        }
    }

    async fn answer(&mut self, context: &Context) -> Result<(), Refusal> {
        if self.answers.is_empty() {
            return Ok(());
        }
        let remotes = remote_cursors(context.topic());
        let outlets = context.exchange.outlets();

        let mut result = Ok(());
        for answer in std::mem::take(&mut self.answers) {
            let Request { cluster, id } = &answer.request;
            match (remotes.get(cluster), outlets.get(cluster)) {
                (Some(first_unsent), Some(outlet)) if *first_unsent > answer.last => {
                    let position = place::of(context.topic(), answer.last).await?;
                    let place = Place { cluster: context.cluster().to_owned(), position };
                    if outlet.send(Marker::Response { id: id.clone(), place, position: None }) {
                        continue;
                    }
                }
                (None, _) => {
                    result = Err(Refusal::permanent(format!(
                        "the cluster {cluster:?} awaits a response, but the topic is not replicated to it"
                    )));
                    continue;
                }
                _ => {}
            }
            self.answers.push_back(answer);
        }
        result
    }

    /// Returns the subscription `name`, once it is known which entries the topic may have lost.
    async fn prepare_report(
        &mut self,
        context: &Context,
        name: &str,
    ) -> Result<Option<Subscription>, Refusal> {
        let service = &context.service;
        if !self.has_read_losses {
            service.losses.refresh(&service.topics).await.map_err(Refusal::temporary)?;
            self.has_read_losses = true;
        }

        service.subscription(context.topic(), name).await
    }

    async fn report(&mut self, context: &Context) -> Result<(), Refusal> {
        let is_enabled = context.service.settings.replicates_subscriptions;
        let mut earlier = std::mem::take(&mut self.reporters);
        let mut slowest = Position::LATEST;
        let mut result = Ok(());

        let cursors = context.topic().ledger().cursors();
        self.followers.retain(|(name, _), follower| {
            follower.has_work() || cursors.binary_search_by(|cursor| cursor.name.cmp(name)).is_ok()
        });

        for cursor in cursors {
            if !SubscriptionReplication::is_enabled_in(&cursor.properties) {
                continue;
            }
            slowest = slowest.min(cursor.mark_deleted);

            let name = cursor.name;
            let mut reporter = earlier.remove(&name).unwrap_or_default();
            if !is_enabled {
                reporter.on_stopped(context, "this server does not have `enableReplicatedSubscriptions`");
                self.reporters.insert(name, reporter);
                continue;
            }

            let sent = match self.prepare_report(context, &name).await {
                Ok(Some(subscription)) => {
                    reporter.report(context, &name, &subscription, &self.snapshots).await
                }
                missing => missing.map(drop),
            };
            if let Err(refusal) = &sent {
                reporter.on_stopped(context, &refusal.message);
            }
            result = result.and(sent.map_err(|refusal| of_subscription(&name, &refusal)));
            self.reporters.insert(name, reporter);
        }

        let reports = self.reporters.iter().map(|(name, reporter)| (name.clone(), reporter.outcome.clone()));
        context.service.stats.positions.set(context.topic(), reports.collect());

        if is_enabled && !self.reporters.is_empty() {
            self.snapshots.request(context);
        }
        result.and(self.snapshots.maintain(context, slowest).await)
    }

    async fn follow(&mut self, context: &Context) -> Result<(), Refusal> {
        let mut result = Ok(());
        for ((name, sender), follower) in &mut self.followers {
            if follower.has_work() {
                let reported = self.reporters.get(name).and_then(|reporter| reporter.reported);
                let applied = follower.apply(context, name, sender, reported).await;
                result = result.and(applied.map_err(|refusal| of_subscription(name, &refusal)));
            }
        }
        result
    }
}

fn of_subscription(name: &str, refusal: &Refusal) -> Refusal {
    Refusal::new(refusal.code, format!("subscription {name:?}: {}", refusal.message))
}
