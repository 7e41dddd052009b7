//! Performs the calls of other brokers.

use bytes::Bytes;
use folio_wire::protocol::command::ErrorCode;
use futures_util::future::BoxFuture;
use futures_util::future::join_all;
use serde_json::{Value, json};

use super::{Call, Outcome, Task, stopping};
use crate::cluster::Owner;
use crate::names::TopicName;
use crate::refusal::Refusal;
use crate::service::Service;
use crate::service::steps::Step;

impl Service {
    /// Performs a [verified](super::Peers::verify) call, and returns the reply.
    pub fn answer_call<'a>(&'a self, body: &'a [u8]) -> BoxFuture<'a, Result<Bytes, Refusal>> {
        Box::pin(async move {
            let unknown = |error| format!("this broker's version does not know the request: {error}");
            let call = serde_json::from_slice(body)
                .map_err(|error| Refusal::new(ErrorCode::Unknown, unknown(error)))?;
            let outcomes = match call {
                Call::Task(task) => vec![self.perform_task(&task).await.into()],
                Call::Steps { topics, step, accepts_limit } => {
                    let names: Vec<_> =
                        topics.iter().map(|name| TopicName::parse(name)).collect::<Result<_, _>>()?;
                    // A commit waits for this step, which depends on no record of the catalogue.
                    if !matches!(step, Step::ResolveTransaction(_)) {
                        self.catalog.refresh().await?;
                    }

                    let outcomes = self.perform_owned(&names, &step).await;
                    if accepts_limit {
                        outcomes
                    } else {
                        outcomes.into_iter().map(Outcome::without_limit).collect()
                    }
                }
            };
            // Statistics can list many clients.
            let reply = tokio::task::spawn_blocking(move || serde_json::to_vec(&outcomes)).await;
            let reply = reply.map_err(|_| stopping())?;
            reply.map(Bytes::from).map_err(|error| Refusal::new(ErrorCode::Unknown, error))
        })
    }

    /// Performs `step` on those of `topics` that this broker owns.
    pub(super) async fn perform_owned(&self, topics: &[TopicName], step: &Step) -> Vec<Outcome> {
        let perform = async |name: &TopicName| {
            let result = match self.member.owner(name).await {
                Ok(Owner::This) if step.may_hold_lock() => self.perform_bounded(name, step).await,
                Ok(Owner::This) => self.perform(name, step).await,
                Ok(Owner::Other(_)) => return Outcome::Retry("the topic has moved".to_owned()),
                Err(refusal) => return Outcome::Retry(refusal.message),
            };
            match result {
                Err(refusal) if !self.member.owns(name) => Outcome::Retry(refusal.message),
                result => result.into(),
            }
        };
        let mut steps = Vec::new();
        for name in topics {
            steps.push(perform(name));
        }
        join_all(steps).await
    }

    /// Performs `step`, but stops waiting for it after a time limit. The step then continues in its own task.
    async fn perform_bounded(&self, name: &TopicName, step: &Step) -> Result<Value, Refusal> {
        let (name, step) = (name.clone(), step.clone());
        let performing = self.peers.run(|service| async move { service.perform(&name, &step).await });
        self.within_step_time(performing).await?
    }

    pub(super) fn perform_task<'a>(&'a self, task: &'a Task) -> BoxFuture<'a, Result<Value, Refusal>> {
        Box::pin(async move {
            match task {
                Task::AwaitOpens(scope) => {
                    let _blocked = self.block_locally(scope).await?;
                    if let Some(cluster) = self.member.cluster() {
                        cluster.renew_ledger_ids();
                    }
                }
                Task::ListNonPersistent(prefix) => {
                    // A non-persistent topic has a ledger only while it is open.
                    let Some(broker) = self.topics.non_persistent_broker() else { return Ok(json!([])) };
                    return Ok(json!(broker.ledger_factory().names(prefix).await?));
                }
                Task::TopicsChanged { sender, topics } => self.on_topics_changed(sender, topics)?,
                Task::AnnounceTopics(topics) => {
                    for name in topics {
                        self.watchers.announced.add(TopicName::parse(name)?);
                    }
                }
                Task::HasWatcher(topic) => {
                    return Ok(self.watchers.covers(&TopicName::parse(topic)?).await.into());
                }
                // Boxed, because this large future would become part of every operation that runs a task.
                Task::ApplyChanges => self.within_step_time(Box::pin(self.apply_stored_changes())).await??,
                Task::RestartStreams(topic) => {
                    self.replication.restart_streams(&TopicName::parse(topic)?).await?;
                }
            }
            Ok(Value::Null)
        })
    }
}
