//! Measures what a change to a topic or a subscription would do, in messages.

use std::cmp::Reverse;
use std::time::Duration;

use folio_broker::Topic;
use folio_broker::unstable::SkipLimits;
use folio_wire::protocol::command::ErrorCode;
use serde::{Deserialize, Serialize};

use super::MAX_SCAN_TIME;
use super::tally::{Counter, Tally, Wanted};
use crate::names::TopicName;
use crate::refusal::Refusal;
use crate::service::Service;
use crate::service::browse::Place;
use crate::service::steps::Step;

/// The number of partitions whose entries are read. The messages of the others are not counted.
const MAX_READ_PARTITIONS: usize = 256;

/// A change that can be measured. Most name their subscription.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Change {
    DeleteTopic,
    DeleteCompacted,
    SkipAll(String),
    SkipMessages(String, u64),
    /// The count stops as soon as it exceeds the number of messages, if that is given.
    SkipBefore(String, Place, #[serde(default)] Option<u64>),
    /// Fails unless the topic retains the message.
    ResetToMessage(String, Place),
    /// The time is in milliseconds since the Unix epoch.
    ResetToTime(String, u64),
}

/// What a [`Change`] would do.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Effect {
    /// The messages that are deleted, or acknowledged without being consumed.
    pub discarded: Tally,
    /// The acknowledged messages that return to the backlog.
    pub restored: Tally,
    /// Where the discarded messages end, if the topic has no partitions.
    pub end: Place,
    /// Whether a skip ends early, because no more messages could be counted or divided.
    #[serde(default)]
    pub is_cut_short: bool,
    /// The entries that have compacted values, or `None` if there are none. It is 0 while they are not open.
    pub compacted_entries: Option<u64>,
}

impl Service {
    /// Measures `change` on a persistent topic, or on all its partitions.
    ///
    /// Returns `None` if the topic does not have the subscription.
    pub async fn measure(&self, name: &TopicName, change: Change) -> Result<Option<Effect>, Refusal> {
        let mut parts = self.topics.parts(name);
        if parts.len() > MAX_READ_PARTITIONS {
            let step = Step::Measure { change: change.clone(), time: Duration::ZERO };
            let effects: Vec<Option<Effect>> = self.on_owners(&parts, step).await?;

            // The partitions with the most entries are read.
            let entries = |effect: Effect| effect.discarded.entries + effect.restored.entries;
            let mut sized: Vec<_> =
                effects.into_iter().map(|effect| effect.map_or(0, entries)).zip(parts).collect();
            sized.sort_by_key(|(entries, _)| Reverse(*entries));
            parts = sized.into_iter().map(|(_, name)| name).collect();
        }

        let (read, unread) = parts.split_at(parts.len().min(MAX_READ_PARTITIONS));
        let share = MAX_SCAN_TIME / u32::try_from(read.len()).unwrap_or(u32::MAX);

        let mut sum = None;
        for (parts, time) in [(read, share), (unread, Duration::ZERO)] {
            let step = Step::Measure { change: change.clone(), time };
            for effect in self.on_owners::<Option<Effect>>(parts, step).await?.into_iter().flatten() {
                let sum: &mut Effect = sum.get_or_insert_default();
                sum.discarded += effect.discarded;
                sum.restored += effect.restored;
                sum.end = effect.end;
                sum.is_cut_short |= effect.is_cut_short;
                if let Some(entries) = effect.compacted_entries {
                    *sum.compacted_entries.get_or_insert(0) += entries;
                }
            }
        }
        Ok(sum)
    }

    /// Measures `change` on a topic or partition that this broker owns.
    pub(in crate::service) async fn measure_part(
        &self,
        name: &TopicName,
        change: &Change,
        time: Duration,
    ) -> Result<Option<Effect>, Refusal> {
        let Some(topic) = self.topics.stored(name).await? else { return Ok(None) };
        let log_end = Place::before(topic.ledger().last_confirmed().next());
        let compaction = topic.compaction_status();
        let compacted_entries = compaction.horizon.map(|_| compaction.entries);
        let mut effect = Effect { compacted_entries, ..Effect::default() };

        let subscription = match change {
            Change::DeleteCompacted => return Ok(Some(effect)),
            Change::DeleteTopic => {
                let all = Counter::new(&topic, Place::FIRST..log_end, Wanted::All);
                effect.discarded = self.count(name, all, time).await;
                return Ok(Some(effect));
            }
            Change::SkipAll(name)
            | Change::SkipMessages(name, _)
            | Change::SkipBefore(name, ..)
            | Change::ResetToMessage(name, _)
            | Change::ResetToTime(name, _) => self.subscription(&topic, name).await?,
        };
        let Some(subscription) = subscription else { return Ok(None) };

        if let Some(limits) = skip_limits(change, time) {
            let search = async { Ok(subscription.find_oldest(limits).await?) };
            let oldest = self.scans.run(name, Box::pin(search)).await?;

            let (position, batch_index) = oldest.end;
            // A broker of release 0.2 detects a seek since its preview by the number of entries.
            let entries = subscription.backlog_before(position) + u64::from(batch_index > 0);
            effect.discarded = Tally::exact(entries, oldest.count);
            effect.end = Place::within(position, batch_index);
            effect.is_cut_short = oldest.is_cut_short;
            return Ok(Some(effect));
        }

        effect.end = destination(&topic, change).await?.unwrap_or(log_end);
        let backlog = Place::before(subscription.first_unacked())..effect.end;
        let discarded = Counter::new(&topic, backlog, Wanted::Unacknowledged(subscription.clone()));
        effect.discarded = self.count(name, discarded, time).await;

        if matches!(change, Change::ResetToMessage(..) | Change::ResetToTime(..)) {
            let restored = Counter::new(&topic, effect.end..log_end, Wanted::Acknowledged(subscription));
            effect.restored = self.count(name, restored, time).await;
        }
        Ok(Some(effect))
    }

    /// Counts for about `time`.
    async fn count(&self, name: &TopicName, counter: Counter, time: Duration) -> Tally {
        let unread = counter.unread();
        if time.is_zero() || counter.is_complete() {
            return unread;
        }

        // An entry that cannot be read is a reason to skip or delete, so it must not prevent that.
        let result = self.scans.run(name, Box::pin(counter.count(time))).await;
        result.unwrap_or_else(|refusal| {
            tracing::warn!(topic = %name, error = refusal.message, "cannot count messages");
            unread
        })
    }
}

/// Returns the limits of `change`, if it skips a part of a backlog. A skip by number counts for about `time`.
fn skip_limits(change: &Change, time: Duration) -> Option<SkipLimits> {
    match *change {
        Change::SkipMessages(_, count) => Some(SkipLimits { time: Some(time), ..SkipLimits::of(count) }),
        Change::SkipBefore(_, place, max_messages) => Some(place.as_skip_limit(max_messages)),
        _ => None,
    }
}

/// Returns the place to which `change` resets a subscription, or `None` if it is no reset.
async fn destination(topic: &Topic, change: &Change) -> Result<Option<Place>, Refusal> {
    Ok(match *change {
        // A position after the last message would acknowledge the whole backlog, so a mistake must not name one.
        Change::ResetToMessage(_, place) if !topic.ledger().contains(place.position()) => {
            return Err(Refusal::new(ErrorCode::NotAllowed, "The topic retains no message with this ID."));
        }
        Change::ResetToMessage(_, place) => Some(place),
        Change::ResetToTime(_, time_ms) => Some(Place::before(topic.position_at_time(time_ms).await?)),
        _ => None,
    })
}
