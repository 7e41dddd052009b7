//! Checks a topic, and gives it everything on Folio that must precede its copies.

use std::collections::BTreeSet;

use folio_service::names::{SHADOW_SOURCE, TopicName};
use serde_json::{Map, Value};

use super::Migration;
use super::api::{Error, Result, topic_path};
use super::compacted::compare::CompactedTopic;
use super::compacted::{GUARD, MARK};
use super::namespace::{Namespace, Stage, refuse_finished};
use super::policies::Setting;
use super::rules::read_topic_policy;
use super::source::{Observed, Topic};

#[derive(Default)]
pub(super) struct Prepared {
    pub(super) parts: Vec<Observed>,
    pub(super) subscriptions: BTreeSet<String>,
    pub(super) postponed: Vec<Setting>,
    pub(super) lacks_replicator: bool,
    /// The parts whose compacted values must be copied before their replicators start.
    pub(super) compacted: Vec<TopicName>,
    /// Whether its compacted values have yet to be compared.
    is_marked: bool,
}

impl Prepared {
    /// Returns the compacted parts of `topic`, if their values must be compared.
    pub(super) fn values_to_compare(&self, topic: &TopicName, stage: Stage) -> Option<CompactedTopic> {
        let compacted = self.parts.iter().filter(|part| part.is_compacted());
        let parts: Vec<_> =
            compacted.filter_map(|part| Some((part.name.clone(), part.ledger.as_ref()?.last))).collect();

        // After the final run, Folio's retention may have deleted the copies from its log.
        let is_needed = self.is_marked || (stage != Stage::Finished && !parts.is_empty());
        is_needed.then(|| CompactedTopic { name: topic.clone(), is_marked: self.is_marked, parts })
    }
}

impl Migration<'_> {
    pub(super) async fn prepare_topic(&self, topic: &Topic, namespace: &Namespace<'_>) -> Result<Prepared> {
        let name = &topic.name;
        TopicName::parse(&name.to_string()).map_err(|refusal| Error::new(refusal.message))?;

        let mut prepared = Prepared::default();
        for part in self.observe_all(topic).await? {
            self.check_part(name, &part, namespace.stage).await?;
            prepared.lacks_replicator |= self.lacks_replicator(&part);
            prepared.subscriptions.extend(part.stats.durable().map(|(name, _)| name.clone()));
            prepared.parts.push(part);
        }
        if prepared.lacks_replicator {
            let clusters = read_topic_policy(&self.pulsar, name, "replication").await?;
            self.check_extension(&name.namespace, &clusters).await?;
        }

        let properties = self.topic_properties(topic, &prepared.parts).await?;
        if let Some(source) = properties.get(SHADOW_SOURCE) {
            return Err(Error::new(format!(
                "it is a shadow of {source}, and Folio has no shadow topics; move its consumers to the source, \
                 and leave it out with --exclude"
            )));
        }

        self.create_topic(topic).await?;
        if let Some(part) = prepared.parts.first().filter(|_| prepared.lacks_replicator) {
            self.check_folio_release(&part.name).await?;
        }
        self.prepare_compacted(name, namespace.stage, &mut prepared).await?;

        if name.is_persistent {
            self.copy_properties(topic, &topic_path(name), properties).await?;
        }
        self.copy_schemas(name).await?;
        for part in &prepared.parts {
            self.create_subscriptions(&part.name, &part.stats).await?;
            self.report_surplus_subscriptions(&part.name, &part.stats).await?;
        }

        // After the subscriptions, because a retention would delete the copies that none needs.
        prepared.postponed =
            self.copy_topic_policies(name, &prepared.subscriptions, namespace.is_held()).await?;
        Ok(prepared)
    }

    pub(super) fn lacks_replicator(&self, part: &Observed) -> bool {
        part.ledger.as_ref().is_some_and(|ledger| !ledger.cursors.contains_key(&self.replicator_cursor()))
    }

    /// Fails if migrating `part` could bring back consumed messages, or disturb Pulsar's clients.
    async fn check_part(&self, topic: &TopicName, part: &Observed, stage: Stage) -> Result<()> {
        let Some(ledger) = &part.ledger else { return Ok(()) };
        if stage == Stage::Finished {
            if self.lacks_replicator(part) {
                return Err(refuse_finished("starting a replicator"));
            }
            let present = self.subscriptions_on_folio(&part.name).await?;
            if let Some((name, _)) = part.stats.durable().find(|(name, _)| !present.contains(*name)) {
                return Err(refuse_finished(&format!("creating the subscription {name:?}")));
            }
        }

        if self.lacks_replicator(part) {
            self.check_quota(topic, &part.name, ledger).await?;
            // With the guard, the copies are the compacted values from an interrupted run.
            if !ledger.cursors.contains_key(GUARD) {
                self.check_first_copy(&part.name, ledger).await?;
            }
        }
        Ok(())
    }

    /// Returns the properties of `topic`. That takes a request only if no earlier response has them.
    async fn topic_properties(&self, topic: &Topic, parts: &[Observed]) -> Result<Map<String, Value>> {
        if topic.partitions > 0 || !topic.name.is_persistent {
            return Ok(topic.properties.clone());
        }
        match parts.first().and_then(|part| part.ledger.as_ref()?.properties.clone()) {
            Some(properties) => Ok(properties),
            None => self.pulsar.find(&format!("{}/properties", topic_path(&topic.name))).await,
        }
    }

    /// Marks `topic` if it may have been compacted before its replicators started.
    async fn prepare_compacted(
        &self,
        topic: &TopicName,
        stage: Stage,
        prepared: &mut Prepared,
    ) -> Result<()> {
        for part in prepared.parts.iter().filter(|part| part.is_compacted()) {
            let lacks_replicator = self.lacks_replicator(part);
            prepared.is_marked |= lacks_replicator || stage == Stage::Unprepared;
            if lacks_replicator && self.can_copy_compacted(part).await? {
                self.check_resumable(part).await?;
                prepared.compacted.push(part.name.clone());
            }
        }

        if prepared.is_marked {
            return self.save_on_topic(topic, MARK, Some(true.into())).await;
        }
        prepared.is_marked = self.saved_on_topic(topic, MARK).await?.is_some();
        Ok(())
    }
}
