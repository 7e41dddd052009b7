//! Reads the state of all topics for monitoring, without opening any or keeping any open.

use folio_ledger::{CursorInfo, LedgerSummary, Position};
use folio_sync::time::Instant;

use super::Broker;
use super::catalog::is_topic;
use crate::backlog::{self, CursorKind};
use crate::error::Error;
use crate::options::{BacklogAgeQuota, BacklogQuota};
use crate::publish_time;
use crate::replicate::{Progress, RemoteState, RemoteStatus};
use crate::stall::StallCause;
use crate::subscription::Subscription;
use crate::topic::Topic;
use crate::util::StdArc;

/// The stored state of a topic, returned by [`Broker::stored_topics`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StoredTopic {
    /// The total payload size of the stored entries.
    pub bytes: u64,
    /// The cursor of each durable subscription, with the estimated size of its backlog in bytes.
    pub subscriptions: Vec<(CursorInfo, u64)>,
    /// The remotes, which are paused or stopped. Their counters are 0.
    pub remotes: Vec<RemoteStatus>,
    /// Whether the topic is compacted.
    pub is_compacted: bool,
}

impl StoredTopic {
    fn new(LedgerSummary { bytes, mut cursors, .. }: LedgerSummary) -> Self {
        let mut stopped = Progress::new(Position::EARLIEST);
        stopped.state = RemoteState::Stopped;
        let remotes = cursors.iter().filter(|(cursor, _)| CursorKind::Remote.is_kind_of(cursor));
        let remotes =
            remotes.map(|(cursor, bytes)| stopped.status(cursor, *bytes, Instant::ORIGIN)).collect();
        let is_compacted = cursors.iter().any(|(cursor, _)| CursorKind::Compaction.is_kind_of(cursor));
        cursors.retain(|(cursor, _)| backlog::is_subscription(cursor));
        Self { bytes, subscriptions: cursors, remotes, is_compacted }
    }
}

impl Topic {
    /// Returns the backlog quota in effect, whether it is the topic's own, inherited or the default.
    pub fn backlog_quota(&self) -> Option<BacklogQuota> {
        self.0.publisher.backlog_quota()
    }

    /// Returns the quota on the age of backlogs that is in effect.
    pub fn backlog_age_quota(&self) -> Option<BacklogAgeQuota> {
        self.0.publisher.age_limit().map(|limit| limit.quota)
    }

    /// Reads the publish time of the first message from `position` on, in milliseconds since the Unix epoch.
    ///
    /// Returns `None` if there is no such message, or if it cannot be read.
    ///
    /// # Cancel safety
    /// This method is cancel safe: it changes nothing.
    pub async fn publish_time_at(&self, position: Position) -> Option<u64> {
        publish_time::read(self.ledger(), position).await
    }

    /// Counts the runs of entries that one of this topic's subscriptions has acknowledged out of order.
    ///
    /// This tests up to `max_entries` entries one by one, from the first unacknowledged one on.
    pub fn acknowledged_ranges(&self, subscription: &Subscription, max_entries: u64) -> u64 {
        let ledger = self.ledger();
        let mut position = subscription.first_unacked();
        let mut ranges = 0;
        let mut was_acked = false;

        for _ in 0..ledger.entries_between(position, Position::LATEST).min(max_entries) {
            let is_acked = subscription.is_acked_out_of_order(position);
            ranges += u64::from(is_acked && !was_acked);
            was_acked = is_acked;
            position = ledger.valid_from(position.next());
        }
        ranges
    }

    /// Returns why the topic pauses, holds or refuses its producers. The list is empty if it does not.
    ///
    /// A [slow write](StallCause::SlowWrite) is timed from the first call that finds it in flight.
    pub fn publish_stalls(&self) -> Vec<StallCause> {
        self.0.publisher.stalls()
    }
}

impl Broker {
    /// Calls `visit` with each open topic, in the order of their names. No lock is held during the calls.
    ///
    /// Unlike a request for a topic, a visit does not restart the time after which an idle topic is unloaded.
    pub fn visit_open_topics(&self, mut visit: impl FnMut(&Topic)) {
        let open = self.0.registry.lock().open();
        // A topic is not unloaded as idle while there is a handle to it.
        let open: Vec<_> = open.into_iter().map(|topic| StdArc::downgrade(&topic.0)).collect();
        open.iter().filter_map(std::sync::Weak::upgrade).for_each(|state| visit(&Topic(state)));
    }

    /// Returns the name and stored state of each topic that `is_wanted` selects, without opening any.
    ///
    /// This is meant for topics that are not open. It reads the metadata of each selected topic, on the
    /// calling thread if the store is on disk.
    ///
    /// # Errors
    /// Fails if the topics cannot be listed. A topic that cannot be read has an error of its own.
    ///
    /// # Cancel safety
    /// This method is cancel safe: it changes nothing.
    pub async fn stored_topics(
        &self,
        mut is_wanted: impl FnMut(&str) -> bool,
    ) -> Result<Vec<(String, Result<StoredTopic, Error>)>, Error> {
        let is_wanted = |name: &str| is_topic(name) && is_wanted(name);
        let summaries = self.0.context.factory.summarize(is_wanted).await?.into_iter();
        Ok(summaries
            .map(|(name, summary)| (name, summary.map(StoredTopic::new).map_err(Error::from)))
            .collect())
    }

    /// Like [`stored_topics`](Self::stored_topics), but reads only the topic `name`, if it exists.
    ///
    /// # Errors
    /// Fails if the topic cannot be read.
    ///
    /// # Cancel safety
    /// This method is cancel safe: it changes nothing.
    pub async fn stored_topic(&self, name: &str) -> Result<Option<StoredTopic>, Error> {
        if !is_topic(name) {
            return Ok(None);
        }
        Ok(self.0.context.factory.summary(name).await?.map(StoredTopic::new))
    }

    /// Like [`Topic::publish_time_at`], for the position of a cursor of a [`StoredTopic`]. Opens no topic.
    ///
    /// # Cancel safety
    /// This method is cancel safe: it changes nothing.
    pub async fn stored_publish_time(&self, position: Position) -> Option<u64> {
        publish_time::read_stored(&*self.0.context.factory.parts().log, position).await
    }
}
