//! Deletes the inactive topics whose only clients are pattern consumers.
//!
//! Any other consumer would create its topic again at once, and could miss a message before it has subscribed.
//! A pattern consumer waits until its watcher reports the topic again, and then starts at the first message.
//!
//! A partition is listed for as long as its topic exists, so its consumers would create it again too. The
//! partitions of a topic are therefore deleted only all together, with that topic.

use std::collections::BTreeMap;

use tokio::time::Instant;

use super::Sweeper;
use super::watch::Watch;
use crate::names::TopicName;
use crate::refusal::Refusal;
use crate::service::exclusion::Scope;
use crate::service::peers::Task;

impl Sweeper {
    /// Deletes the topics that were due at `time` and have consumers.
    pub(super) async fn delete_under_patterns(&mut self, time: Instant) {
        for (name, parts) in self.due_with_consumers(time) {
            // The watches are not put back, so a topic that stays must be inactive for its whole time again.
            let parts = parts.iter().filter_map(|part| self.watches.remove_entry(part)).collect();
            if let Err(refusal) = self.disconnect_and_delete(&name, parts, time).await {
                tracing::warn!(topic = %name, error = refusal.message, "cannot delete an inactive topic");
            }
        }
    }

    /// Returns the topics that are due as a whole and have consumers, each with its partitions or itself.
    fn due_with_consumers(&self, time: Instant) -> BTreeMap<TopicName, Vec<TopicName>> {
        let topics = &self.service.topics;
        let mut due = BTreeMap::<_, Vec<_>>::new();
        for (part, watch) in &self.watches {
            if watch.has_consumers() && self.is_due(part, watch, time) {
                let parent = part.parent().filter(|_| topics.is_partition(part));
                let name = parent.map_or_else(|| part.clone(), |(parent, _)| parent);
                due.entry(name).or_default().push(part.clone());
            }
        }

        due.retain(|name, parts| match topics.partitions(name) {
            0 => true,
            count => parts.len() == count as usize && self.may_delete_partitioned(name),
        });
        due
    }

    async fn disconnect_and_delete(
        &self,
        name: &TopicName,
        parts: Vec<(TopicName, Watch)>,
        time: Instant,
    ) -> Result<(), Refusal> {
        let service = &*self.service;

        // Without a watcher, nothing would bring the consumers back in time for the next message.
        let has_watcher = service.on_all_brokers::<bool>(Task::HasWatcher(name.to_string())).await?;
        if !has_watcher.contains(&true) {
            return Ok(());
        }

        let delete = async {
            // If a producer creates the topic again at once, a consumer can reconnect before any report.
            service.announce(vec![name.clone()]).await;

            for (part, mut watch) in parts {
                if !self.is_due(&part, &watch, time) {
                    break;
                }

                // Unloading closes the consumers, and loses nothing if the topic turns out to be in use.
                service.within_step_time(service.topics.broker.unload_topic(&part.stored())).await??;
                let Some(topic) = service.within_step_time(service.topics.stored(&part)).await?? else {
                    break;
                };
                service.replication.attach(&part, &topic).await?;

                if !self.delete_topic(&part, topic, &mut watch, time).await? {
                    break;
                }
            }
            Ok(())
        };

        let _changing = service.catalog.lock_changes().await?;
        service.while_blocked(Scope::topic(name), delete).await
    }
}
