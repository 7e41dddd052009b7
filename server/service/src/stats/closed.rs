//! The sizes and backlogs of a single server's closed topics, at a cost that follows the changes.
//!
//! The stored names are divided into short *ranges*, and only the totals of each range are in memory. A
//! range is read again after one of its topics has been opened, closed or deleted.

#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::ops::{AddAssign, Bound};

use folio_broker::{Broker, Error, StoredTopic, TopicChanges, wait};
use folio_sync::Mutex;

use crate::names::TopicName;

/// The number of names at which a range is split in half. Longer ranges save memory, but each change costs more reads.
const MAX_RANGE_NAMES: usize = 32;

/// Sums over closed topics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    pub topics: u64,
    pub subscriptions: u64,
    /// The entries in the backlogs of all subscriptions.
    pub backlog: u64,
    /// The entries in the backlogs of all remotes.
    pub(super) remote_backlog: u64,
    /// The sum of each topic's largest backlog.
    pub backlog_bytes: u64,
    pub storage_bytes: u64,
    /// The part of that in topics that nothing consumes.
    pub unconsumed_bytes: u64,
    /// The number of `topics` that could not be read.
    pub(super) unreadable: u64,
}

/// Returns the size of `topic` if it has no subscription, remote or compaction, and otherwise 0.
pub(super) fn unconsumed_bytes(topic: &StoredTopic) -> u64 {
    let is_consumed = !topic.subscriptions.is_empty() || !topic.remotes.is_empty() || topic.is_compacted;
    if is_consumed { 0 } else { topic.bytes }
}

impl Totals {
    fn of(topic: &Result<StoredTopic, Error>) -> Self {
        let Ok(stored @ StoredTopic { bytes, subscriptions, remotes, .. }) = topic else {
            return Self { topics: 1, unreadable: 1, ..Self::default() };
        };

        let subscription_bytes = subscriptions.iter().map(|(_, bytes)| *bytes);
        let remote_bytes = remotes.iter().map(|remote| remote.backlog_bytes);
        Self {
            topics: 1,
            subscriptions: subscriptions.len() as u64,
            backlog: subscriptions.iter().map(|(cursor, _)| cursor.backlog).sum(),
            remote_backlog: remotes.iter().map(|remote| remote.backlog).sum(),
            backlog_bytes: subscription_bytes.chain(remote_bytes).max().unwrap_or(0),
            storage_bytes: *bytes,
            unconsumed_bytes: unconsumed_bytes(stored),
            unreadable: 0,
        }
    }
}

impl AddAssign for Totals {
    fn add_assign(&mut self, other: Self) {
        self.topics += other.topics;
        self.subscriptions += other.subscriptions;
        self.backlog += other.backlog;
        self.remote_backlog += other.remote_backlog;
        self.backlog_bytes += other.backlog_bytes;
        self.storage_bytes += other.storage_bytes;
        self.unconsumed_bytes += other.unconsumed_bytes;
        self.unreadable += other.unreadable;
    }
}

/// How many closed topics a report lists one by one.
#[derive(Clone, Copy)]
pub(super) struct ReportLimit {
    /// A server with up to this many lists them all.
    pub(super) all_up_to: u64,
    /// A server with more lists about this many.
    pub(super) otherwise: u64,
}

/// The closed topics of a broker that is the only user of its stores. Its methods block while they read the metadata.
#[derive(Default)]
pub(super) struct ClosedTopics(Mutex<Ranges>);

impl ClosedTopics {
    /// Returns the totals of all closed topics. If the store fails, those are the last known totals.
    pub(super) fn totals(&self, broker: &Broker) -> Totals {
        let mut ranges = self.0.lock();
        // A refresh can be long, so a second one catches up with the topics that were opened during the first.
        let _retried_by_next_call = ranges.refresh(broker).and_then(|()| ranges.refresh(broker));
        ranges.sum
    }

    /// Passes the closed topics that a report lists to `visit`, and returns the totals of the others.
    ///
    /// The ranges with unreadable topics are preferred, and then those with the largest backlogs.
    pub(super) fn report(
        &self,
        broker: &Broker,
        open: &HashSet<String>,
        limit: ReportLimit,
        mut visit: impl FnMut(TopicName, Result<StoredTopic, Error>),
    ) -> Result<Totals, Error> {
        let mut ranges = self.0.lock();
        ranges.refresh(broker)?;
        let (listed, omitted) = ranges.select(limit);
        drop(ranges);

        for range in listed {
            let mut rest = Some(range.start);
            while let Some(start) = rest {
                let page = Page::list(broker, &start, range.end.as_deref())?;
                page.read(broker, open, &mut visit);
                rest = page.next;
            }
        }
        Ok(omitted)
    }
}

/// The names from `start` up to, but excluding, `end`.
#[derive(Default)]
struct Range {
    start: String,
    end: Option<String>,
}

#[derive(Default)]
struct Ranges {
    changes: Option<TopicChanges>,
    /// The totals of each range, by its start. A range ends where the next starts, and the first starts at "".
    totals: BTreeMap<String, Totals>,
    /// The starts of the ranges that must be read again.
    stale: BTreeSet<String>,
    sum: Totals,
}

impl Ranges {
    fn range(&self, start: &str) -> Range {
        let next = self.totals.range::<str, _>((Bound::Excluded(start), Bound::Unbounded)).next();
        Range { start: start.to_owned(), end: next.map(|(end, _)| end.clone()) }
    }

    fn mark_changed_ranges(&mut self, broker: &Broker) {
        let Some(names) = self.changes.get_or_insert_with(|| broker.track_topics()).take() else {
            self.totals = [(String::new(), Totals::default())].into();
            self.stale = [String::new()].into();
            return;
        };

        for name in names {
            if let Some((start, _)) = self.totals.range(..=name).next_back() {
                self.stale.insert(start.clone());
            }
        }
    }

    fn refresh(&mut self, broker: &Broker) -> Result<(), Error> {
        self.mark_changed_ranges(broker);
        if self.stale.is_empty() {
            return Ok(());
        }

        // A topic that is opened or closed after this listing is among the next changes.
        let open = HashSet::from_iter(broker.open_topics());
        while let Some(start) = self.stale.first().cloned() {
            self.read_range(broker, &open, &start)?;
            self.stale.remove(&start);
        }

        self.sum = Totals::default();
        for totals in self.totals.values() {
            self.sum += *totals;
        }
        Ok(())
    }

    /// Updates the totals of a range. Splits a stale range off it if it has grown, and removes it if it is empty.
    fn read_range(&mut self, broker: &Broker, open: &HashSet<String>, start: &str) -> Result<(), Error> {
        let page = Page::list(broker, start, self.range(start).end.as_deref())?;
        if page.names.is_empty() && !start.is_empty() {
            self.totals.remove(start);
            return Ok(());
        }

        let mut totals = Totals::default();
        page.read(broker, open, |_, topic| totals += Totals::of(&topic));
        self.totals.insert(start.to_owned(), totals);

        if let Some(next) = page.next {
            self.totals.insert(next.clone(), Totals::default());
            self.stale.insert(next);
        }
        Ok(())
    }

    /// Returns the ranges that a report lists, and the totals of the others.
    fn select(&mut self, limit: ReportLimit) -> (Vec<Range>, Totals) {
        // An error may have been temporary, so each report makes the next call try again.
        let unreadable = self.totals.iter().filter(|(_, totals)| totals.unreadable > 0);
        self.stale.extend(unreadable.map(|(start, _)| start.clone()));

        if self.sum.topics <= limit.all_up_to {
            return (vec![Range::default()], Totals::default());
        }

        let mut ranked: Vec<_> = self.totals.iter().collect();
        ranked
            .sort_by_key(|(_, totals)| Reverse((totals.unreadable, totals.backlog + totals.remote_backlog)));

        let mut listed = Vec::new();
        let mut listed_topics = 0;
        let mut omitted = Totals::default();
        for (start, totals) in ranked {
            if listed_topics < limit.otherwise {
                listed.push(self.range(start));
                listed_topics += totals.topics;
            } else {
                omitted += *totals;
            }
        }
        (listed, omitted)
    }
}

/// The first stored names of a range.
struct Page {
    names: Vec<String>,
    /// The first of the range's remaining names, if there are any.
    next: Option<String>,
}

impl Page {
    fn list(broker: &Broker, start: &str, end: Option<&str>) -> Result<Self, Error> {
        let mut names = wait(broker.ledger_factory().names_from(start, MAX_RANGE_NAMES))?;
        names.retain(|name| end.is_none_or(|end| name.as_str() < end));

        // Keeping only half leaves room to grow. Otherwise each new topic could split off a range of its own.
        let mut next = None;
        if names.len() == MAX_RANGE_NAMES {
            next = names.drain(MAX_RANGE_NAMES / 2..).next();
        }
        Ok(Self { names, next })
    }

    /// Passes each topic that clients can name, and that is not `open`, to `visit`.
    fn read(
        &self,
        broker: &Broker,
        open: &HashSet<String>,
        mut visit: impl FnMut(TopicName, Result<StoredTopic, Error>),
    ) {
        for stored_name in self.names.iter().filter(|name| !open.contains(*name)) {
            if let Some(name) = TopicName::from_stored(stored_name)
                && let Some(topic) = wait(broker.stored_topic(stored_name)).transpose()
            {
                visit(name, topic);
            }
        }
    }
}
