//! The steps of an operation that spans topics. The owner of each topic or partition performs its step.
//!
//! A step can be repeated, and never takes the lock on administrative changes, which its sender may hold.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use folio_broker::ledger::{CursorError, Properties};
use folio_broker::{ErrorKind, Position, SubscribeError, Subscription, Topic, TopicPolicies};
use folio_wire::protocol::command::ErrorCode;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::Service;
use super::announcements::Origin;
use super::browse::{Change, Place, Search};
use crate::names::{COMPACTION_SUBSCRIPTION, TopicName};
use crate::refusal::Refusal;
use crate::stats::{self, Report};
use crate::util::concurrently;

/// What to do with one topic or partition. A step returns `null` unless its description says otherwise.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Step {
    /// Returns a [`TopicState`], or `null` if the topic is not stored.
    Inspect,
    /// Returns the statistics as JSON.
    Report(Report),
    /// Opens the topic, and stores it if it is a partition.
    Open,
    /// Opens the topic, and creates it if it is missing.
    Create,
    /// Stores a partition that clients cannot find yet, with subscriptions at its start.
    AddPartition {
        subscriptions: Vec<String>,
    },
    /// Returns the ledger and the entry ID of the last entry.
    Terminate,
    Unload,
    /// Acknowledges the backlogs of all subscriptions, and deletes the closed ledgers.
    Truncate,
    /// Starts deleting the ledgers that are neither needed nor retained.
    Trim,
    /// Returns the ledgers and the positions of the durable subscriptions as JSON.
    LedgerInfo,
    /// Closes the topic's clients, and deletes its messages and subscriptions.
    Delete,
    /// Returns `false` if the subscription exists. Creates the topic if its name is `requested_topic`.
    Subscribe {
        subscription: String,
        start: (i64, i64),
        requested_topic: String,
    },
    /// Performs a step that creates subscriptions, and gives them properties.
    ///
    /// They are not a field of that step, because a broker of an earlier release would ignore it.
    WithProperties(Box<Self>, Properties),
    /// Returns the properties of a subscription, or `null` if it is missing.
    GetProperties(String),
    /// Replaces the properties of a subscription, and returns `false` if it is missing.
    SetProperties {
        subscription: String,
        properties: Properties,
    },
    /// Sets whether a subscription is replicated, and returns `false` if it is missing.
    SetReplicated {
        subscription: String,
        is_enabled: bool,
        /// Whether Pulsar may pass the messages that the subscription has missed so far.
        releases_hold: bool,
    },
    /// Deletes a subscription if it exists. Without `force`, it must be durable and have no consumers.
    Unsubscribe {
        subscription: String,
        force: bool,
    },
    /// Moves subscriptions, and returns `false` if none was selected.
    Move(Selection, Destination),
    /// Acknowledges a subscription's messages before a place, or else all its entries. Returns their number.
    Skip {
        subscription: String,
        before: Option<Place>,
        /// If more messages are before the place, the step acknowledges none and returns `null`.
        #[serde(default)]
        max_messages: Option<u64>,
    },
    /// Returns the [`Effect`](super::browse::Effect) of a change, or `null` if its subscription is missing.
    Measure {
        change: Change,
        /// How long entries are read to count their messages.
        time: Duration,
    },
    /// Starts compacting the topic, and returns `false` if that is in progress.
    Compact,
    /// Returns the state of the topic's compaction as JSON.
    CompactionStatus,
    /// Applies and stores the outcome of a transaction, if the topic is stored.
    ResolveTransaction(u64),
    /// Makes a transaction join the topic, if that is stored, and records its [announcement](super::announcements).
    Announce {
        id: u64,
        origin: Origin,
        timeout_ms: u64,
    },
    /// Forgets the announcement of a transaction.
    Withdraw(u64),
    /// Returns a [`Participation`](super::transactions::Participation), or `null` if the topic is not stored.
    Participation,
    /// Returns a page of messages. The partitions share the limits of the search, which `divisor` divides.
    Browse {
        search: Box<Search>,
        divisor: u64,
    },
}

impl Step {
    /// Returns `true` if the sender may hold the lock on administrative changes until the step completes.
    pub(super) fn may_hold_lock(&self) -> bool {
        match self {
            Self::WithProperties(step, _) => step.may_hold_lock(),
            Self::Inspect
            | Self::Create
            | Self::AddPartition { .. }
            | Self::GetProperties(_)
            | Self::SetReplicated { .. }
            | Self::Delete => true,
            _ => false,
        }
    }

    /// Returns the step that also gives `properties` to the subscriptions that this one creates.
    pub fn with_properties(self, properties: Properties) -> Self {
        if properties.is_empty() { self } else { Self::WithProperties(Box::new(self), properties) }
    }
}

/// The subscriptions of a persistent topic that a [`Step::Move`] applies to.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Selection {
    /// `None` selects all names.
    pub name: Option<String>,
    pub is_only_durable: bool,
}

/// Where a [`Step::Move`] moves a subscription. Times are in milliseconds since the Unix epoch.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Destination {
    /// Leaves it where it is.
    Unchanged,
    /// Acknowledges the whole backlog.
    End,
    /// Acknowledges the backlog up to its first entry of this time or later.
    ExpireBefore(u64),
    /// Seeks to the first entry of this time or later.
    Time(u64),
}

/// The state of a stored topic or partition, as its owner sees it.
#[derive(Debug, Serialize, Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub struct TopicState {
    pub(crate) is_in_use: bool,
    pub(crate) is_replicated: bool,
    pub(crate) has_policies: bool,
    /// Whether each durable subscription has consumers.
    pub(crate) durable: BTreeMap<String, bool>,
    /// The subscriptions that end with their last consumer.
    pub transient: Vec<String>,
    /// The durable subscriptions that have properties.
    #[serde(default)]
    pub(crate) with_properties: BTreeSet<String>,
    /// The replicated subscriptions.
    #[serde(default)]
    pub replicated: BTreeSet<String>,
    #[serde(default)]
    is_compacted: bool,
    /// Whether the topic is known to have neither entries nor compacted values.
    #[serde(default)]
    pub(crate) is_empty: bool,
}

impl TopicState {
    /// Returns the durable subscriptions as the admin API shows them, and whether each has consumers.
    pub fn listed(&self) -> BTreeMap<String, bool> {
        let compaction = self.is_compacted.then(|| (COMPACTION_SUBSCRIPTION.to_owned(), false));
        compaction.into_iter().chain(self.durable.clone()).collect()
    }
}

/// Converts an error so that the admin API reports a lasting storage failure with status 500.
fn refusal(error: folio_broker::Error) -> Refusal {
    match error.kind() {
        ErrorKind::NotFound | ErrorKind::Closed => error.into(),
        ErrorKind::InUse => Refusal::permanent(error),
        _ if error.is_retryable() => Refusal::temporary(error),
        _ => Refusal::new(ErrorCode::Unknown, error),
    }
}

fn ignore_missing(result: Result<(), folio_broker::Error>) -> Result<(), folio_broker::Error> {
    result.or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

/// Waits until the acknowledgements that `change` has made are stored.
pub async fn persist(subscription: &Subscription, change: Result<u64, CursorError>) -> Result<(), Refusal> {
    change.map_err(SubscribeError::Cursor)?;
    subscription.flush().await.map_err(SubscribeError::Cursor)?;
    Ok(())
}

async fn move_subscription(subscription: Subscription, destination: Destination) -> Result<(), Refusal> {
    match destination {
        Destination::Unchanged => Ok(()),
        Destination::End => persist(&subscription, subscription.skip(u64::MAX)).await,
        Destination::ExpireBefore(time_ms) => {
            let expired = subscription.expire_before_time(time_ms).await?;
            persist(&subscription, Ok(expired)).await
        }
        Destination::Time(time_ms) => {
            subscription.seek_to_time(time_ms).await?;
            Ok(())
        }
    }
}

impl Service {
    /// Performs `step` on a topic or partition that this broker owns.
    pub(super) async fn perform(&self, name: &TopicName, step: &Step) -> Result<Value, Refusal> {
        let (step, properties) = match step {
            Step::WithProperties(step, properties) => (&**step, properties),
            step => (step, &Properties::new()),
        };
        match step {
            Step::WithProperties(..) => return Err(Refusal::permanent("a step has properties twice")),
            Step::GetProperties(subscription) => {
                return Ok(json!(self.find(name, subscription).await?.map(|found| found.properties())));
            }
            Step::Inspect => {
                return Ok(json!(self.topics.stored(name).await?.map(|topic| self.state(name, &topic))));
            }
            Step::Report(report) => {
                return stats::report(Arc::clone(&self.stats), &self.topics, name, *report).await;
            }
            Step::Open => drop(self.open(name, false).await?),
            Step::Create => drop(self.open(name, true).await?),
            Step::AddPartition { subscriptions } => {
                let topic = self.topics.broker.create_topic(&name.stored()).await?;
                self.replication.attach(name, &topic).await?;
                for subscription in subscriptions {
                    self.create_subscription(&topic, subscription, Position::EARLIEST, properties).await?;
                }
            }
            Step::Terminate => {
                let topic = self.open(name, false).await?;
                let last = topic.terminate().await.map_err(|error| refusal(error.into()))?;
                return Ok(json!((last.ledger, last.entry)));
            }
            Step::Unload => {
                self.topics.broker_of(name)?.unload_topic(&name.stored()).await.map_err(refusal)?;
            }
            Step::Truncate => self.truncate(name).await?,
            Step::Trim => self.trim(name).await?,
            Step::LedgerInfo => return self.ledger_info(name).await,
            Step::Compact => return Ok(self.start_compaction(name).await?.into()),
            Step::CompactionStatus => return self.compaction_status(name).await,
            Step::ResolveTransaction(id) => self.resolve_transaction(name, *id).await?,
            Step::Announce { id, origin, timeout_ms } => {
                self.record_announcement(name, *id, origin, *timeout_ms).await?;
            }
            Step::Withdraw(id) => self.record_withdrawal(name, *id).await?,
            Step::Participation => return self.participation(name).await,
            Step::Browse { search, divisor } => return self.scan(name, search, *divisor).await,
            Step::Delete => {
                let _blocked = self.blocks.block(name).await;
                self.check_deletion_is_current(name).await?;
                self.stats.activity.record_deletion(&name.stored());
                ignore_missing(self.topics.broker_of(name)?.force_delete_topic(&name.stored()).await)?;
            }
            Step::Subscribe { subscription, start: (ledger, entry), requested_topic } => {
                // A partition is created only while its partitioned topic exists.
                let topic = self.open(name, name.to_string() == *requested_topic).await?;
                let start = Position { ledger: *ledger, entry: *entry };
                let _reserved = self.reserve_subscription((name, &topic), subscription).await?;
                return Ok(self.create_subscription(&topic, subscription, start, properties).await?.into());
            }
            Step::SetProperties { subscription, properties } => {
                let Some(selected) = self.find(name, subscription).await? else { return Ok(false.into()) };
                persist(&selected, selected.set_properties(properties).map(|()| 0)).await?;
                return Ok(true.into());
            }
            Step::SetReplicated { subscription, is_enabled, releases_hold } => {
                let is_found =
                    self.set_replicated_by_name(name, subscription, *is_enabled, *releases_hold).await?;
                return Ok(is_found.into());
            }
            Step::Unsubscribe { subscription, force } => self.unsubscribe(name, subscription, *force).await?,
            Step::Skip { subscription, before, max_messages } => {
                return Ok(json!(self.skip(name, subscription, *before, *max_messages).await?));
            }
            Step::Measure { change, time } => {
                return Ok(json!(self.measure_part(name, change, *time).await?));
            }
            Step::Move(selection, destination) => {
                if let Destination::Time(_) = destination {
                    // A subscription that was reset is about to be used.
                    self.stats.activity.record(&name.stored(), selection.name.as_deref());
                }
                let selected = self.select(name, selection).await?;
                let moves = selected.into_iter().map(|selected| move_subscription(selected, *destination));
                return Ok((!concurrently(moves.collect()).await?.is_empty()).into());
            }
        }
        Ok(Value::Null)
    }

    fn state(&self, name: &TopicName, topic: &Topic) -> TopicState {
        // The cursors of a non-persistent topic have internal names.
        let stored = if name.is_persistent { topic.subscriptions() } else { Vec::new() };
        let (mut durable, mut with_properties) = (BTreeMap::new(), BTreeSet::new());
        let replicated =
            stored.iter().filter(|info| info.is_replicated).map(|info| info.name.clone()).collect();
        for info in stored {
            if !info.properties.is_empty() {
                with_properties.insert(info.name.clone());
            }
            durable.insert(
                info.name,
                info.statistics.is_some_and(|statistics| !statistics.consumers.is_empty()),
            );
        }

        let compaction = topic.compaction_status();
        let has_entries = topic.ledger().entries_between(Position::EARLIEST, Position::LATEST) > 0;
        TopicState {
            is_in_use: topic.is_in_use(),
            is_replicated: !topic.remotes().is_empty(),
            has_policies: name.is_persistent && topic.policies() != TopicPolicies::new(),
            durable,
            transient: self.transient.names(topic),
            with_properties,
            replicated,
            is_compacted: compaction.is_enabled,
            // The snapshot is unknown until it is open, so any compacted topic may have values.
            is_empty: !has_entries && !compaction.is_enabled,
        }
    }

    async fn find(&self, name: &TopicName, subscription: &str) -> Result<Option<Subscription>, Refusal> {
        let Some(topic) = self.topics.stored(name).await? else { return Ok(None) };
        self.subscription(&topic, subscription).await
    }

    async fn skip(
        &self,
        name: &TopicName,
        subscription: &str,
        before: Option<Place>,
        max_messages: Option<u64>,
    ) -> Result<Option<u64>, Refusal> {
        let Some(subscription) = self.find(name, subscription).await? else { return Ok(Some(0)) };
        let skipped = match before {
            Some(place) => {
                let oldest = subscription.find_oldest(place.as_skip_limit(max_messages)).await?;
                // The search is cut short if the excess is in a batch that is too large to be divided.
                if max_messages.is_some_and(|max| oldest.count > max || oldest.is_cut_short) {
                    return Ok(None);
                }

                // This fails if a seek has happened since the search began.
                subscription.skip_oldest(&oldest)?;
                oldest.count
            }
            None => subscription.skip(u64::MAX).map_err(SubscribeError::Cursor)?,
        };

        persist(&subscription, Ok(skipped)).await?;
        Ok(Some(skipped))
    }

    async fn truncate(&self, name: &TopicName) -> Result<(), Refusal> {
        let Some(topic) = self.topics.stored(name).await? else { return Ok(()) };
        if topic.ledger().statistics().rescued_entries > 0 {
            return Err(Refusal::permanent(format!(
                "{name} has messages that `folio repair` protects from deletion; run `folio release` first"
            )));
        }
        let all = self.select(name, &Selection { name: None, is_only_durable: false }).await?;
        concurrently(all.into_iter().map(|each| move_subscription(each, Destination::End)).collect()).await?;
        topic.truncate().await.map_err(|error| refusal(error.into()))
    }

    async fn unsubscribe(&self, name: &TopicName, subscription: &str, force: bool) -> Result<(), Refusal> {
        if self.drop_compacted(name, subscription).await? {
            return Ok(());
        }
        // A new subscription with this name must not inherit the inactive time.
        self.stats.activity.record(&name.stored(), Some(subscription));
        if !force {
            let deleted = self.topics.broker.unsubscribe(&name.stored(), subscription).await;
            return ignore_missing(deleted).map_err(refusal);
        }
        let Some(topic) = self.topics.stored(name).await? else { return Ok(()) };
        if let Some(transient) = self.transient.get(&topic, subscription) {
            transient.close();
        } else if name.is_persistent && topic.subscriptions().iter().any(|info| info.name == subscription) {
            topic.force_unsubscribe(subscription).await?;
        }
        Ok(())
    }

    async fn select(&self, name: &TopicName, selection: &Selection) -> Result<Vec<Subscription>, Refusal> {
        let Some(topic) = self.topics.stored(name).await? else { return Ok(Vec::new()) };
        let mut names = if selection.is_only_durable { Vec::new() } else { self.transient.names(&topic) };
        names.extend(topic.subscriptions().into_iter().map(|info| info.name));
        let mut selected = Vec::new();
        for name in names {
            if selection.name.as_ref().is_none_or(|wanted| *wanted == name) {
                selected.extend(self.subscription(&topic, &name).await?);
            }
        }
        Ok(selected)
    }

    /// Returns the state of those of `topics` that are stored. Their owners open them.
    pub async fn inspect(&self, topics: &[TopicName]) -> Result<Vec<(TopicName, TopicState)>, Refusal> {
        let states: Vec<Option<TopicState>> = self.on_owners(topics, Step::Inspect).await?;
        Ok(topics.iter().zip(states).filter_map(|(name, state)| Some((name.clone(), state?))).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn skips_from_earlier_releases_have_no_maximum() {
        let skip = json!({ "skip": { "subscription": "s", "before": [1, 2, 0] } });
        let step: Step = serde_json::from_value(skip).unwrap();
        assert!(matches!(step, Step::Skip { before: Some(_), max_messages: None, .. }));

        let change: Change = serde_json::from_value(json!({ "skip_before": ["s", [1, 2, 0]] })).unwrap();
        assert!(matches!(change, Change::SkipBefore(_, _, None)));
    }

    #[test]
    fn a_search_stops_at_the_first_message_beyond_the_maximum() {
        let messages = |max_messages| Place::default().as_skip_limit(max_messages).messages;
        assert_eq!([Some(0), Some(9), Some(u64::MAX), None].map(messages), [1, 10, u64::MAX, u64::MAX]);
    }
}
