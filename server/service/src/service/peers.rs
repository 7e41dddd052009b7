//! Makes the other brokers of a cluster take part in an operation.
//!
//! The broker that receives a client's request authorizes it. Its calls to other brokers carry a
//! [signature] instead of the client's token, so no client can make them.

mod departures;
mod http;
mod links;
mod members;
mod overdue;
mod receive;
pub mod relay;
mod signature;

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use folio_wire::protocol::command::ErrorCode;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use self::departures::Departures;
use self::links::Links;
use self::overdue::Overdue;
use self::relay::Relaying;
use self::signature::Signatures;
use super::Service;
use super::exclusion::Scope;
use super::steps::Step;
use crate::catalog::lock::MAX_STEP_TIME;
use crate::cluster::{Owner, Urls};
use crate::names::TopicName;
use crate::refusal::Refusal;
use crate::topics::Topics;
use crate::util::{CONCURRENCY, concurrently};

pub use self::http::PEER_ROUTE;

/// The number of calls that one operation has in flight. Each has steps for up to [`CONCURRENCY`] topics.
const CALLS_IN_FLIGHT: usize = 4;
/// How long a call is repeated while its topics move or its broker does not respond.
const RETRY_TIME: Duration = Duration::from_secs(20);
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// The time for which a broker that does not respond can delay the sender of a notification.
const NOTIFY_TIMEOUT: Duration = Duration::from_secs(2);

/// The body of a request from one broker to another.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Call {
    /// The reply is an [`Outcome`] for each topic.
    Steps {
        topics: Vec<String>,
        step: Step,
        /// Whether the caller can decode [`Outcome::Limit`]. During an upgrade, some brokers cannot.
        #[serde(default)]
        accepts_limit: bool,
    },
    /// The reply is one [`Outcome`].
    Task(Task),
}

/// Work for every broker, whichever topics it owns.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Task {
    /// Waits for the opens that have already started, and gives later topics newly reserved ledger IDs.
    AwaitOpens(Scope),
    /// Returns the names of the open non-persistent topics that start with this text.
    ListNonPersistent(String),
    /// Calls [`restart_streams`](crate::replication::Replication::restart_streams) for a topic.
    RestartStreams(String),
    /// Notifies the watchers of changed topics, each with whether it was deleted.
    TopicsChanged { sender: String, topics: Vec<(String, bool)> },
    /// Records new topics that a watcher is about to report.
    AnnounceTopics(Vec<String>),
    /// Returns whether a watcher's pattern matches this topic.
    HasWatcher(String),
    /// Refreshes the catalogue, and applies its changed settings and policies.
    ApplyChanges,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Outcome {
    Done(Value),
    /// An `ErrorCode` and a message.
    Failed(i32, String),
    /// The message of a [`Refusal::limit`].
    Limit(String),
    /// The broker does not own the topic, or did not respond. The text says why.
    Retry(String),
}

impl From<Result<Value, Refusal>> for Outcome {
    fn from(result: Result<Value, Refusal>) -> Self {
        match result {
            Ok(value) => Self::Done(value),
            Err(refusal) if refusal.is_limit() => Self::Limit(refusal.message),
            Err(refusal) => Self::Failed(refusal.code.into(), refusal.message),
        }
    }
}

impl Outcome {
    /// Converts the outcome for a caller that cannot decode [`Limit`](Self::Limit).
    fn without_limit(self) -> Self {
        match self {
            Self::Limit(message) => Self::Failed(ErrorCode::NotAllowed.into(), message),
            outcome => outcome,
        }
    }

    /// Returns `None` if the call must be repeated. The message of an error starts with `subject`.
    fn settle(self, subject: impl Fn() -> String, deadline: Instant) -> Option<Result<Value, Refusal>> {
        let (code, message) = match self {
            Self::Done(value) => return Some(Ok(value)),
            Self::Limit(message) => return Some(Err(Refusal::limit(format!("{}: {message}", subject())))),
            Self::Retry(_) if Instant::now() < deadline => return None,
            Self::Retry(cause) => (ErrorCode::ServiceNotReady, cause),
            Self::Failed(code, message) => (ErrorCode::try_from(code).unwrap_or(ErrorCode::Unknown), message),
        };
        Some(Err(Refusal::new(code, format!("{}: {message}", subject()))))
    }
}

/// This broker's end of the calls between brokers.
pub struct Peers {
    topics: Arc<Topics>,
    /// The runtime of the admin API, and the service that contains this.
    context: watch::Sender<Option<(Handle, Weak<Service>)>>,
    signatures: Signatures,
    links: Links,
    departures: Departures,
    relaying: Relaying,
    overdue_listings: Overdue,
    overdue_reports: Overdue,
    /// Held while this broker waits to remove a marker that may have been abandoned.
    pub(super) removing_marker: tokio::sync::Mutex<()>,
}

fn stopping() -> Refusal {
    Refusal::temporary("the server is stopping")
}

impl Peers {
    pub(super) fn new(topics: Arc<Topics>) -> Self {
        Self {
            topics,
            context: watch::Sender::default(),
            signatures: Signatures::default(),
            links: Links::default(),
            departures: Departures::default(),
            relaying: Relaying::default(),
            overdue_listings: Overdue::default(),
            overdue_reports: Overdue::default(),
            removing_marker: tokio::sync::Mutex::default(),
        }
    }

    /// Makes the current runtime run the calls that `service` makes to other brokers.
    pub fn enable(&self, service: &Arc<Service>) {
        self.context.send_replace(Some((Handle::current(), Arc::downgrade(service))));
    }

    /// Returns the numbers that the signature of a call to this broker must include.
    pub fn challenge(&self) -> (u64, u64) {
        self.signatures.challenge()
    }

    /// Checks that a broker of this cluster has signed `body`, and that it has not been received before.
    pub async fn verify(&self, authorization: &[u8], body: &[u8]) -> Result<(), Refusal> {
        self.signatures.verify(self.topics.metadata(), authorization, body).await
    }

    /// Repeats `call` until the broker responds. Returns `None` if it has left the cluster.
    async fn call_member(&self, urls: &Urls, call: &Call) -> Result<Option<Value>, Refusal> {
        let deadline = Instant::now() + RETRY_TIME;
        loop {
            let (outcome, subject) =
                (self.call(urls, call, 1).await.pop(), || format!("the broker {}", label(urls)));
            if matches!(outcome, Some(Outcome::Retry(_)))
                && !self.topics.member.other_brokers().await?.contains(urls)
            {
                return Ok(None);
            }
            if let Some(result) = outcome.and_then(|outcome| outcome.settle(subject, deadline)) {
                return result.map(Some);
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Returns the runtime and the service, once [`enable`](Self::enable) has been called.
    pub(super) async fn context(&self) -> Result<(Handle, Arc<Service>), Refusal> {
        let mut receiver = self.context.subscribe();
        let context = receiver.wait_for(Option::is_some).await.ok().and_then(|context| context.clone());
        context.and_then(|(runtime, service)| Some((runtime, service.upgrade()?))).ok_or_else(stopping)
    }

    /// Runs `task` on the runtime, because the futures of the binary protocol have no timers or sockets.
    async fn run<T: Send + 'static, F: Future<Output = Result<T, Refusal>> + Send + 'static>(
        &self,
        task: impl FnOnce(Arc<Service>) -> F,
    ) -> Result<T, Refusal> {
        let (runtime, service) = self.context().await?;
        runtime.spawn(task(service)).await.map_err(|_| stopping())?
    }
}

/// Returns the URL that identifies a broker in messages.
fn label(urls: &Urls) -> &str {
    urls.http.as_ref().or(urls.https.as_ref()).map_or("", String::as_str)
}

fn parse_all<T: DeserializeOwned>(values: Vec<Value>) -> Result<Vec<T>, Refusal> {
    let malformed =
        |error| Refusal::new(ErrorCode::Unknown, format!("unexpected reply of a broker: {error}"));
    values.into_iter().map(|value| serde_json::from_value(value).map_err(malformed)).collect()
}

impl Service {
    /// Awaits `step`. In a cluster, drops it and fails after [`MAX_STEP_TIME`].
    pub(super) async fn within_step_time<T>(&self, step: impl Future<Output = T>) -> Result<T, Refusal> {
        self.within(MAX_STEP_TIME, step).await
    }

    /// Awaits `step`. In a cluster, drops it and fails after `time`.
    pub(super) async fn within<T>(
        &self,
        time: Duration,
        step: impl Future<Output = T>,
    ) -> Result<T, Refusal> {
        if self.member.is_single() {
            return Ok(step.await);
        }
        // The timer is a task, because the caller's executor may have no timers. Dropping the set aborts it.
        let mut timer = JoinSet::new();
        timer.spawn_on(async move { sleep(time).await }, &self.peers.context().await?.0);
        tokio::select! {
            biased;
            result = step => Ok(result),
            _ = timer.join_next() => Err(Refusal::temporary(format!(
                "the storage did not respond within {} seconds; repeat the request",
                time.as_secs()
            ))),
        }
    }

    /// Has the owner of each of `topics` perform `step`, and returns the results in order.
    ///
    /// Returns the first error, after the other steps in flight have completed.
    pub async fn on_owners<T: DeserializeOwned>(
        &self,
        topics: &[TopicName],
        step: Step,
    ) -> Result<Vec<T>, Refusal> {
        parse_all(self.values_from_owners(topics, step).await?)
    }

    /// Like [`on_owners`](Self::on_owners), without converting the results.
    pub fn values_from_owners<'a>(
        &'a self,
        topics: &'a [TopicName],
        step: Step,
    ) -> BoxFuture<'a, Result<Vec<Value>, Refusal>> {
        Box::pin(async move {
            if self.member.is_single() {
                return concurrently(topics.iter().map(|name| self.perform(name, &step)).collect()).await;
            }
            let topics = topics.to_vec();
            let values = self.peers.run(|service| async move {
                let values = Box::pin(service.distribute(&topics, &step));
                // A change is not dropped, because its caller would release the lock while steps are in flight.
                match step {
                    Step::Report(_) | Step::LedgerInfo => service.peers.overdue_reports.limit(values).await,
                    _ => values.await,
                }
            });
            values.await
        })
    }

    async fn distribute(&self, topics: &[TopicName], step: &Step) -> Result<Vec<Value>, Refusal> {
        let mut values = vec![Value::Null; topics.len()];
        // Working in rounds ends an operation at its first failure, and gives each round its own deadline.
        let round = CALLS_IN_FLIGHT * CONCURRENCY;
        for (topics, values) in topics.chunks(round).zip(values.chunks_mut(round)) {
            let (mut pending, deadline) =
                ((0..topics.len()).collect::<Vec<_>>(), Instant::now() + RETRY_TIME);
            while !pending.is_empty() {
                if matches!(step, Step::Delete) {
                    self.catalog.check_change_lock()?;
                }
                for (index, broker, outcome) in
                    self.attempt(topics, std::mem::take(&mut pending), step).await?
                {
                    let subject = || format!("{} on the broker {broker}", topics[index]);
                    match outcome.settle(subject, deadline) {
                        Some(result) => values[index] = result?,
                        None => pending.push(index),
                    }
                }
                if !pending.is_empty() {
                    sleep(RETRY_PAUSE).await;
                }
            }
        }
        Ok(values)
    }

    /// Sends `step` once for the topics at `indexes`. Returns each index with its broker and outcome.
    async fn attempt(
        &self,
        topics: &[TopicName],
        indexes: Vec<usize>,
        step: &Step,
    ) -> Result<Vec<(usize, String, Outcome)>, Refusal> {
        let owners =
            concurrently(indexes.iter().map(|index| self.member.owner(&topics[*index])).collect()).await?;
        let (own, mut groups) = (self.member.own_urls().unwrap_or_default(), BTreeMap::new());
        for (index, owner) in indexes.into_iter().zip(&owners) {
            let broker = label(if let Owner::Other(urls) = owner { urls } else { &own });
            groups.entry((broker, *owner == Owner::This)).or_insert((owner, Vec::new())).1.push(index);
        }
        let mut calls = Vec::new();
        for ((broker, _), (owner, indexes)) in &groups {
            for indexes in indexes.chunks(CONCURRENCY) {
                calls.push(async move {
                    let names: Vec<_> = indexes.iter().map(|index| topics[*index].clone()).collect();
                    let outcomes = match owner {
                        Owner::This => self.perform_owned(&names, step).await,
                        Owner::Other(urls) => {
                            let topics = names.iter().map(ToString::to_string).collect();
                            self.peers
                                .call(
                                    urls,
                                    &Call::Steps { topics, step: step.clone(), accepts_limit: true },
                                    names.len(),
                                )
                                .await
                        }
                    };
                    let labelled = |(index, outcome): (&usize, _)| (*index, (*broker).to_owned(), outcome);
                    indexes.iter().zip(outcomes).map(labelled).collect::<Vec<_>>()
                });
            }
        }
        Ok(stream::iter(calls).buffered(CALLS_IN_FLIGHT).concat().await)
    }

    /// Has every live broker perform `task`, and returns the results. Skips a broker that leaves meanwhile.
    pub async fn on_all_brokers<T: DeserializeOwned>(&self, task: Task) -> Result<Vec<T>, Refusal> {
        let mut values = vec![self.perform_task(&task).await?];
        values.extend(self.on_other_brokers(task).await?);
        parse_all(values)
    }

    fn on_other_brokers(&self, task: Task) -> BoxFuture<'_, Result<Vec<Value>, Refusal>> {
        Box::pin(async move {
            if self.member.is_single() {
                return Ok(Vec::new());
            }

            let replies = self.peers.run(|service| async move {
                let brokers = service.member.other_brokers().await?;
                let call = Call::Task(task);
                let replies =
                    concurrently(brokers.iter().map(|urls| service.peers.call_member(urls, &call)).collect());
                if !matches!(call, Call::Task(Task::ListNonPersistent(_))) {
                    return replies.await;
                }

                // This listing needs the broker that the overdue ones are waiting for.
                service.peers.overdue_listings.check()?;
                service.peers.overdue_listings.limit(replies).await
            });
            Ok(replies.await?.into_iter().flatten().collect())
        })
    }

    /// Has all brokers perform `task` at once, so that a delay or a failure on this one does not affect the others.
    async fn broadcast(&self, task: Task) -> Result<(), Refusal> {
        let (own, others) = tokio::join!(self.perform_task(&task), self.on_other_brokers(task.clone()));
        own.and(others).map(drop)
    }

    /// Has all brokers perform `tasks`. After [`NOTIFY_TIMEOUT`], fails and lets the calls continue.
    pub(super) async fn notify_brokers(&self, tasks: Vec<Task>) -> Result<(), Refusal> {
        // The caller's executor may have no timers.
        let (runtime, service) = self.peers.context().await?;
        let calls = runtime.spawn(async move {
            concurrently(tasks.into_iter().map(|task| service.broadcast(task)).collect()).await
        });
        match runtime.spawn(async { timeout(NOTIFY_TIMEOUT, calls).await }).await {
            Ok(Ok(Ok(result))) => result.map(drop),
            _ => Err(Refusal::temporary("a broker did not respond in time")),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn limit_is_recognized_by_its_type_in_the_reply_of_another_broker() {
        let text = "orders has reached its limit of 1 subscriptions";
        for sent in [Refusal::limit(text), Refusal::permanent(text)] {
            let outcome = Outcome::from(Err(sent.clone()));
            let decoded = Outcome::deserialize(json!(outcome)).unwrap();
            let received = decoded.settle(String::new, Instant::now()).unwrap().unwrap_err();
            assert_eq!((received.code, received.is_limit()), (sent.code, sent.is_limit()));

            assert_eq!(json!(outcome.without_limit()), json!({ "failed": [i32::from(sent.code), text] }));
        }
    }
}
