//! Passes the changes of topics between brokers, and on to the watchers.

use std::time::Duration;

use tokio::time::sleep;

use crate::names::TopicName;
use crate::refusal::Refusal;
use crate::service::Service;
use crate::service::peers::Task;

/// The number of names in one call to another broker, which keeps it within the body limit.
const NAMES_PER_CALL: usize = 64;
/// The interval at which the watched namespaces are listed.
const RESYNC_INTERVAL: Duration = Duration::from_secs(30);

impl Service {
    /// Records on all brokers that a watcher is about to report these new topics.
    pub(in crate::service) async fn announce(&self, topics: Vec<TopicName>) {
        let task =
            |names: &[TopicName]| Task::AnnounceTopics(names.iter().map(ToString::to_string).collect());
        let tasks: Vec<_> = topics.chunks(NAMES_PER_CALL).map(task).collect();
        for name in topics {
            self.watchers.announced.add(name);
        }
        if !tasks.is_empty()
            && !self.member.is_single()
            && let Err(refusal) = self.notify_brokers(tasks).await
        {
            tracing::warn!(
                error = refusal.message,
                "cannot announce new topics; pattern subscriptions may skip their first messages"
            );
        }
    }

    /// Handles [`Task::TopicsChanged`].
    pub(in crate::service) fn on_topics_changed(
        &self,
        sender: &str,
        topics: &[(String, bool)],
    ) -> Result<(), Refusal> {
        // The sender has already taken note, and would report a recreated topic twice.
        if sender != self.instance_name() {
            for (name, was_deleted) in topics {
                let name = TopicName::parse(name)?;
                self.stats.activity.record(&name.stored(), None);
                self.watchers.on_change(&name, *was_deleted);
            }
        }
        Ok(())
    }

    fn instance_name(&self) -> String {
        self.member.producer_name(0)
    }

    /// Reports the changes of topics to this broker's watchers and to the other brokers. Never completes.
    pub(in crate::service) async fn run_watchers(&self) {
        tokio::join!(self.apply_topic_changes(), self.send_topic_changes(), self.resync_watchers());
    }

    async fn apply_topic_changes(&self) {
        loop {
            let names = Vec::from_iter(self.watchers.to_apply.take().await);
            let mut has_failed = false;
            for names in names.chunk_by(|(left, _), (right, _)| left.namespace == right.namespace) {
                if let Some(namespace) = self.watchers.namespace(&names[0].0.namespace)
                    && let Err(refusal) = self.apply(&namespace, names).await
                {
                    tracing::debug!(error = refusal.message, "cannot read a watched topic");
                    has_failed = true;
                    for (name, was_deleted) in names {
                        self.watchers.to_apply.push(name, *was_deleted);
                    }
                }
            }
            if has_failed {
                sleep(Duration::from_secs(1)).await;
            }
        }
    }

    async fn send_topic_changes(&self) {
        loop {
            let names = self.watchers.to_send.take().await.into_iter();
            let names: Vec<_> = names.map(|(name, was_deleted)| (name.to_string(), was_deleted)).collect();
            let task = |topics: &[(String, bool)]| Task::TopicsChanged {
                sender: self.instance_name(),
                topics: topics.to_vec(),
            };
            let tasks = names.chunks(NAMES_PER_CALL).map(task).collect();
            // A broker of an earlier release refuses the call. Any other finds the topics in its next listing.
            if let Err(refusal) = self.notify_brokers(tasks).await {
                tracing::debug!(error = refusal.message, "cannot notify the topic watchers of a broker");
            }
        }
    }

    async fn resync_watchers(&self) {
        loop {
            sleep(RESYNC_INTERVAL).await;
            self.watchers.announced.expire();
            let namespaces: Vec<_> = self.watchers.namespaces.lock().values().cloned().collect();
            for namespace in namespaces {
                let Some(namespace) = namespace.upgrade() else { continue };
                if let Err(refusal) = self.resync(&namespace, &mut *namespace.state.lock().await).await {
                    tracing::debug!(error = refusal.message, "cannot list a watched namespace");
                }
            }
        }
    }
}
