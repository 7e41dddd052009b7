//! Lets a final run skip the topic policies that have not changed since the previous run.
//!
//! Reading the policies of a topic takes about 60 requests. Pulsar appends each change to the namespace's topic
//! `__change_events`, with the changed topic as its key. A run therefore saves the policies that it has read in
//! properties of the topics on Folio, and the end of that log in a [`Checkpoint`]. Whenever the saved state may be
//! incomplete, the policies are read again.

use std::collections::{BTreeMap, BTreeSet};

use folio_broker::Position;
use folio_service::names::{COMPACTION_SUBSCRIPTION, TopicName};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::Migration;
use super::api::Result;
use super::compacted::compare::COMPARED;
use super::markers::MARKERS;
use super::rules::{has_topic_policies, read_topic_policy, stores_policies_in_topic};
use super::source::{CHANGE_EVENTS, Ledger, Topic, count, positions, whole_topic, without};

/// The name under which a topic's policies, and a namespace's checkpoint, are saved.
const POLICIES: &str = "policies";
/// The number of events above which they are not read, because each takes a request.
const MAX_EVENTS: u64 = 10_000;

/// The end of one partition of `__change_events`.
#[derive(Clone, Serialize, Deserialize)]
struct Mark {
    ledger: i64,
    entry: i64,
    compacted_ledger: Option<i64>,
}

impl Mark {
    /// The mark of a partition that does not exist yet.
    const START: Self = Self { ledger: -1, entry: -1, compacted_ledger: None };

    fn of(log: &Ledger) -> Self {
        Self { ledger: log.last.ledger, entry: log.last.entry, compacted_ledger: log.compacted_id() }
    }

    /// Returns `true` if `log` has all events after this mark. Pulsar trims an event only after compacting it.
    fn is_retained_in(&self, log: &Ledger) -> bool {
        log.has_segment(self.ledger)
            || log.cursors.contains_key(COMPACTION_SUBSCRIPTION)
                && log.compacted_id() == self.compacted_ledger
    }
}

#[derive(Serialize, Deserialize)]
struct Checkpoint {
    marks: BTreeMap<String, Mark>,
    /// The number of topics that have saved policies. It reveals a topic that has lost them on Folio.
    topics: usize,
    /// A hash of the excluded topics, whose policies were not read.
    excluded: Vec<u8>,
}

/// The topics whose policies may have changed.
pub(super) enum Changed {
    All,
    /// Their names as `TENANT/NAMESPACE/TOPIC`.
    Topics(BTreeSet<String>),
}

impl Changed {
    pub(super) fn includes(&self, topic: &TopicName) -> bool {
        let Self::Topics(names) = self else { return true };
        // The names come from HTTP headers, which do not preserve other characters.
        let is_plain = topic.local.bytes().all(|byte| byte.is_ascii_graphic());
        names.contains(&format!("{}/{}", topic.namespace, topic.local)) || !is_plain && !names.is_empty()
    }
}

#[derive(Default)]
pub(super) struct PolicyCache {
    /// The policies that are set on Pulsar, by their routes.
    values: BTreeMap<TopicName, Map<String, Value>>,
    /// The topics for which `values` has all policies.
    complete: BTreeSet<TopicName>,
    /// What the topics' properties on Folio have.
    saved: BTreeMap<TopicName, Map<String, Value>>,
    /// How far the events of each namespace have been read.
    marks: BTreeMap<String, BTreeMap<String, Mark>>,
}

impl PolicyCache {
    fn count_saved(&self, namespace: &str) -> usize {
        self.saved.keys().filter(|topic| topic.namespace == namespace).count()
    }

    /// Takes the saved policies of `topic` as the current ones.
    pub(super) fn trust(&mut self, topic: &TopicName) {
        self.values.insert(topic.clone(), self.saved.get(topic).cloned().unwrap_or_default());
        self.complete.insert(topic.clone());
    }

    pub(super) fn forget(&mut self, topic: &TopicName) {
        self.values.remove(topic);
        self.complete.remove(topic);
    }
}

impl Migration<'_> {
    /// Like [`read_topic_policy`], but asks Pulsar only if the policies are not known.
    pub(super) async fn topic_policy(&self, topic: &TopicName, route: &str) -> Result<Value> {
        if self.policies.borrow().complete.contains(topic) {
            return Ok(self.policies.borrow().values[topic].get(route).cloned().unwrap_or_default());
        }

        let value = read_topic_policy(&self.pulsar, topic, route).await?;
        if !value.is_null() {
            // That policy is only reported, and can contain the credentials of a bucket.
            let recorded = if route == "offloadPolicies" { json!(true) } else { value.clone() };
            self.policies
                .borrow_mut()
                .values
                .entry(topic.clone())
                .or_default()
                .insert(route.to_owned(), recorded);
        }
        Ok(value)
    }

    /// Saves the policies of `topic`, all of which must have been read.
    pub(super) async fn save_policies(&self, topic: &TopicName) -> Result<()> {
        let values = self.policies.borrow_mut().values.entry(topic.clone()).or_default().clone();
        let values = Some(values).filter(|values| !values.is_empty());
        if self.policies.borrow().saved.get(topic) != values.as_ref() {
            self.save_on_topic(topic, POLICIES, values.clone().map(Value::from)).await?;
        }

        let mut cache = self.policies.borrow_mut();
        cache.complete.insert(topic.clone());
        match values {
            Some(values) => cache.saved.insert(topic.clone(), values),
            None => cache.saved.remove(topic),
        };
        Ok(())
    }

    /// Loads what an earlier run has saved for the topics `on_folio`. Returns `true` if this run may rely on it.
    pub(super) async fn load_checkpoint(&self, namespace: &str, on_folio: &[Topic]) -> Result<bool> {
        let load = async |topic: &Topic| self.saved_on_topic(&topic.name, POLICIES).await;
        for (topic, saved) in self.for_each(format!("reading {namespace} on Folio"), on_folio, load).await? {
            if let Some(Value::Object(values)) = saved {
                self.policies.borrow_mut().saved.insert(topic.name.clone(), values);
            }
        }

        let saved = self.saved(namespace, POLICIES).await?.unwrap_or_default();
        let Ok(checkpoint) = serde_json::from_value::<Checkpoint>(saved) else { return Ok(false) };
        let mut cache = self.policies.borrow_mut();
        let is_usable = self.options.is_final
            && self.has_change_events()
            && checkpoint.topics == cache.count_saved(namespace)
            && checkpoint.excluded == self.hash_exclusions(namespace);
        if is_usable {
            cache.marks.insert(namespace.to_owned(), checkpoint.marks);
        }
        Ok(is_usable)
    }

    /// Records that the saved policies of all topics reflect the events that have been read.
    pub(super) async fn save_checkpoint(&self, namespace: &str) -> Result<()> {
        let Some(marks) = self.policies.borrow().marks.get(namespace).cloned() else { return Ok(()) };
        let topics = self.policies.borrow().count_saved(namespace);
        let checkpoint = Checkpoint { marks, topics, excluded: self.hash_exclusions(namespace) };
        self.save(namespace, POLICIES, &json!(checkpoint)).await
    }

    /// Removes the saved state of all namespaces. Until all have succeeded, a repetition needs it.
    pub(super) async fn remove_checkpoints(&self) -> Result<()> {
        let cache = self.policies.take();
        for namespace in cache.marks.keys() {
            self.remove_saved(namespace, POLICIES).await?;
        }

        let topics: BTreeSet<_> = cache.saved.into_keys().chain(cache.complete).collect();
        let topics = Vec::from_iter(topics);
        let remove = async |topic: &TopicName| {
            for name in self.saved_names(topic).await? {
                if name == POLICIES || name.starts_with(MARKERS) || name.starts_with(COMPARED) {
                    self.save_on_topic(topic, &name, None).await?;
                }
            }
            Ok(())
        };
        self.for_each("removing the saved state".to_owned(), &topics, remove).await.map(drop)
    }

    fn has_change_events(&self) -> bool {
        has_topic_policies(&self.pulsar) && stores_policies_in_topic(&self.pulsar)
    }

    /// Returns the topics whose policies have changed since the previous call or the checkpoint, if there is one.
    pub(super) async fn read_policy_changes(&self, namespace: &str) -> Result<Changed> {
        let mut names = BTreeSet::new();
        if !self.options.apply || !self.has_change_events() {
            return Ok(Changed::Topics(names));
        }

        let earlier = self.policies.borrow_mut().marks.remove(namespace);
        let mut marks = BTreeMap::new();
        let mut is_known = true;
        let listed: Vec<String> =
            self.pulsar.get(&format!("persistent/{namespace}?includeSystemTopic=true")).await?;
        let parts = listed.iter().filter_map(|name| TopicName::parse(name).ok());
        for part in parts.filter(|part| whole_topic(part).local == CHANGE_EVENTS) {
            let Some(log) = self.ledger(&part).await? else { continue };
            if let Some(earlier) = &earlier {
                let mark = earlier.get(&part.local).unwrap_or(&Mark::START);
                is_known = is_known && self.read_events(&part, &log, mark, &mut names).await?;
            }
            marks.insert(part.local, Mark::of(&log));
        }

        is_known &= !marks.is_empty() && earlier.iter().flatten().all(|(part, _)| marks.contains_key(part));
        self.policies.borrow_mut().marks.insert(namespace.to_owned(), marks);
        Ok(if is_known { Changed::Topics(names) } else { Changed::All })
    }

    /// Adds the topics of the events after `mark` to `names`. Returns `false` if some are unknown.
    async fn read_events(
        &self,
        part: &TopicName,
        log: &Ledger,
        mark: &Mark,
        names: &mut BTreeSet<String>,
    ) -> Result<bool> {
        let last = Position { ledger: mark.ledger, entry: mark.entry };
        let events = without(&log.entries(), &log.entries_through(last));
        if log.last != last && !mark.is_retained_in(log) || count(&events) > MAX_EVENTS {
            return Ok(false);
        }

        for position in positions(&events) {
            self.report.count_examined();
            let entry = self.entry_info(part, position).await?;
            let Some((_, name)) = entry.key.as_deref().and_then(|key| key.split_once("://")) else {
                return Ok(false);
            };
            names.insert(name.to_owned());
        }
        Ok(true)
    }
}
