//! The order of the steps for the topics of a namespace. Each round takes those that earlier rounds have not seen.

use std::collections::{BTreeMap, BTreeSet};

use folio_service::names::TopicName;

use super::Migration;
use super::api::{Error, Result};
use super::compacted::compare::CompactedTopic;
use super::namespace::Namespace;
use super::policy_cache::Changed;
use super::source::{Observed, Topic, list_topics};
use super::topic::Prepared;

/// How often the topics are listed, so that those that appear meanwhile are migrated too.
const MAX_ROUNDS: usize = 4;

#[derive(Default)]
struct Rounds {
    seen: BTreeMap<TopicName, Topic>,
    /// The durable subscriptions of each prepared topic.
    subscriptions: BTreeMap<TopicName, BTreeSet<String>>,
    /// The topics that are excluded or could not be prepared.
    left_out: BTreeSet<TopicName>,
    /// The topics that are known to have their replicators.
    started: BTreeSet<TopicName>,
    has_failures: bool,
}

impl Migration<'_> {
    pub(super) async fn migrate_topics(&self, namespace: &mut Namespace<'_>) -> Result<()> {
        let name = namespace.name;
        let mut on_folio = match list_topics(&self.folio, name, &BTreeMap::new()).await {
            // The namespace is only planned.
            Err(error) if error.status == Some(404) && !self.options.apply => Vec::new(),
            result => result?,
        };
        let has_checkpoint = self.load_checkpoint(name, &on_folio).await? && !namespace.needs_start;

        let mut rounds = Rounds::default();
        for round in 1..=MAX_ROUNDS {
            // In this order, so that the list has the topic of each change that the next checkpoint passes.
            self.report.begin_step(format!("listing the topics of {name}"));
            let changed = self.read_policy_changes(name).await?;
            let mut topics = list_topics(&self.pulsar, name, &rounds.seen).await?;
            self.copy_changed_policies(namespace, &mut rounds, &changed).await?;

            topics.retain(|topic| {
                let earlier = rounds.seen.insert(topic.name.clone(), topic.clone());
                earlier.is_none_or(|earlier| earlier.partitions != topic.partitions)
            });
            if topics.is_empty() && !namespace.needs_start {
                break;
            }
            if round == MAX_ROUNDS {
                self.report.differ(name, "Pulsar keeps gaining topics, so repeat the command");
                return Ok(());
            }

            if has_checkpoint && round == 1 {
                for topic in topics.iter().filter(|topic| !changed.includes(&topic.name)) {
                    self.policies.borrow_mut().trust(&topic.name);
                }
            }
            Box::pin(self.migrate_round(namespace, &mut rounds, topics)).await?;
        }
        if !rounds.has_failures {
            self.save_checkpoint(name).await?;
        }

        on_folio.retain(|topic| !rounds.seen.contains_key(&topic.name));
        let partitions: BTreeSet<_> = rounds.seen.values().flat_map(Topic::parts).collect();
        on_folio.retain(|topic| !partitions.contains(&topic.name));
        let report = async |topic: &Topic| self.report_surplus_topic(topic).await;
        self.for_each(format!("examining the other topics of {name} on Folio"), &on_folio, report)
            .await
            .map(drop)
    }

    /// Copies the policies that have changed since an earlier round of this run has read them.
    async fn copy_changed_policies(
        &self,
        namespace: &mut Namespace<'_>,
        rounds: &mut Rounds,
        changed: &Changed,
    ) -> Result<()> {
        let topics: Vec<_> =
            rounds.subscriptions.keys().filter(|topic| changed.includes(topic)).cloned().collect();
        let copy = async |topic: &TopicName| {
            self.policies.borrow_mut().forget(topic);
            self.copy_topic_policies(topic, &rounds.subscriptions[topic], namespace.is_held()).await
        };
        let copied = self
            .for_each(format!("updating the topic policies of {}", namespace.name), &topics, copy)
            .await?;

        rounds.has_failures |= copied.len() < topics.len();
        for (topic, postponed) in copied {
            namespace.postponed_of_topics.insert(topic.clone(), postponed);
        }
        Ok(())
    }

    async fn migrate_round(
        &self,
        namespace: &mut Namespace<'_>,
        rounds: &mut Rounds,
        topics: Vec<Topic>,
    ) -> Result<()> {
        let name = namespace.name;
        let prepared = self.prepare_topics(namespace, rounds, topics).await?;

        let is_starting = std::mem::take(&mut namespace.needs_start);
        let mut lacks_replicators = is_starting;
        let mut parts = Vec::new();
        let mut compacted = Vec::new();
        for (topic, each) in prepared {
            if each.lacks_replicator || is_starting {
                rounds.started.remove(&topic.name);
                lacks_replicators = true;
            } else {
                rounds.started.insert(topic.name.clone());
            }
            if self.options.apply {
                compacted.extend(each.values_to_compare(&topic.name, namespace.stage));
            }
            rounds.subscriptions.insert(topic.name.clone(), each.subscriptions);
            namespace.postponed_of_topics.insert(topic.name.clone(), each.postponed);
            parts.extend(each.parts);
        }

        if lacks_replicators {
            self.start_replicators(name, &rounds.left_out, &rounds.started).await?;
        }
        // The existing replicators may be waiting for new URLs or credentials.
        self.register_cluster().await?;

        let copy = async |part: &Observed| self.copy_backlogs(part).await;
        let copied = self.for_each(format!("copying {name}"), &parts, copy).await?;
        let is_copied = copied.len() == parts.len();
        namespace.compared.extend(copied.into_iter().map(|(_, compared)| compared));

        if is_copied {
            let compare = async |topic: &CompactedTopic| self.compare_compacted(topic).await;
            self.for_each(format!("comparing the compacted values of {name}"), &compacted, compare).await?;
        }
        Ok(())
    }

    /// Returns the `topics` that are ready for their replicators, and records the others as left out.
    async fn prepare_topics(
        &self,
        namespace: &mut Namespace<'_>,
        rounds: &mut Rounds,
        topics: Vec<Topic>,
    ) -> Result<Vec<(Topic, Prepared)>> {
        let name = namespace.name;
        rounds.left_out.extend(topics.iter().map(|topic| topic.name.clone()));
        let (excluded, topics): (Vec<_>, Vec<_>) =
            topics.into_iter().partition(|topic| self.is_excluded(&topic.name));
        for topic in &excluded {
            self.report_excluded(topic).await;
        }

        let prepare = async |topic: &Topic| self.prepare_topic(topic, &*namespace).await;
        let mut prepared = self.for_each(format!("preparing {name}"), &topics, prepare).await?;
        for (topic, _) in &prepared {
            rounds.left_out.remove(&topic.name);
        }
        if namespace.needs_start {
            // This fails if a topic cannot be left out, and must precede the first change to Pulsar below.
            self.find_followers(&rounds.left_out).await?;
        }

        let compacted: Vec<_> = prepared.iter().flat_map(|(_, each)| each.compacted.clone()).collect();
        let copy = async |part: &TopicName| self.copy_compacted(part).await;
        let copied =
            self.for_each(format!("copying the compacted values of {name}"), &compacted, copy).await?;
        let copied: BTreeSet<_> = copied.into_iter().map(|(part, ())| part).collect();
        let failed =
            prepared.extract_if(.., |(_, each)| each.compacted.iter().any(|part| !copied.contains(part)));
        rounds.left_out.extend(failed.map(|(topic, _)| topic.name.clone()));

        rounds.has_failures |= prepared.len() < topics.len();
        if !rounds.has_failures {
            self.mark_prepared(namespace).await?;
        } else if prepared.is_empty() && namespace.needs_start {
            return Err(Error::new("no replicator is started, because none of its topics is ready"));
        }
        Ok(prepared.into_iter().map(|(topic, each)| (topic.clone(), each)).collect())
    }
}
