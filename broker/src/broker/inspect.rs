//! Reads the state of all topics for monitoring, without opening any or keeping any open.

use folio_ledger::{CursorInfo, LedgerSummary, Position};
use folio_sync::time::Instant;

use super::Broker;
use super::catalog::is_topic;
use crate::backlog::{self, CursorKind};
use crate::error::Error;
use crate::options::BacklogQuota;
use crate::replicate::{Progress, RemoteState, RemoteStatus};
use crate::stall::StallCause;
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
}

impl StoredTopic {
    fn new(LedgerSummary { bytes, mut cursors, .. }: LedgerSummary) -> Self {
        let mut stopped = Progress::new(Position::EARLIEST);
        stopped.state = RemoteState::Stopped;
        let remotes = cursors.iter().filter(|(cursor, _)| CursorKind::Remote.is_kind_of(cursor));
        let remotes =
            remotes.map(|(cursor, bytes)| stopped.status(cursor, *bytes, Instant::ORIGIN)).collect();
        cursors.retain(|(cursor, _)| backlog::is_subscription(cursor));
        Self { bytes, subscriptions: cursors, remotes }
    }
}

impl Topic {
    /// Returns the backlog quota in effect, whether it is the topic's own, inherited or the default.
    pub fn backlog_quota(&self) -> Option<BacklogQuota> {
        self.0.publisher.backlog_quota()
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
}
