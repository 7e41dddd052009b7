//! Tracks which topics are opened and closed, so that periodic work need not read the others.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Weak;

use folio_sync::Mutex;

use super::Broker;
use crate::util::StdArc;

/// The maximum number of names that one tracker holds.
const MAX_NAMES: usize = 100_000;

/// Holds `None` if some changes are unknown.
type Names = Mutex<Option<BTreeSet<String>>>;

/// Collects the names of the topics that a broker opens, closes or deletes. Created by [`Broker::track_topics`].
///
/// A broker changes a topic only while the topic is open. A closed topic that [`take`](Self::take) does not return is
/// therefore unchanged, unless something else writes to the stores.
pub struct TopicChanges(StdArc<Names>);

impl TopicChanges {
    /// Returns the topics that have been opened, closed or deleted since the previous call.
    ///
    /// Returns `None` on the first call, and if there are more than 100,000. Any topic may then have changed.
    pub fn take(&mut self) -> Option<BTreeSet<String>> {
        self.0.lock().replace(BTreeSet::new())
    }
}

impl fmt::Debug for TopicChanges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TopicChanges").finish_non_exhaustive()
    }
}

/// The broker's side of each [`TopicChanges`].
#[derive(Default)]
pub(super) struct Trackers(Vec<Weak<Names>>);

impl Trackers {
    fn add(&mut self) -> TopicChanges {
        self.0.retain(|names| names.strong_count() > 0);

        let names = StdArc::default();
        self.0.push(StdArc::downgrade(&names));
        TopicChanges(names)
    }

    pub(super) fn record(&self, name: &str) {
        for names in self.0.iter().filter_map(Weak::upgrade) {
            let mut names = names.lock();
            if let Some(names) = &mut *names {
                names.insert(name.to_owned());
            }
            names.take_if(|names| names.len() > MAX_NAMES);
        }
    }
}

impl Broker {
    /// Starts tracking which topics are opened, closed or deleted, until the result is dropped.
    ///
    /// ```
    /// use folio_broker::{Broker, wait};
    ///
    /// let broker = Broker::in_memory()?;
    /// let mut changes = broker.track_topics();
    /// assert_eq!(changes.take(), None);
    ///
    /// wait(broker.create_topic("orders"))?;
    /// assert_eq!(changes.take(), Some(["orders".to_owned()].into()));
    /// assert_eq!(changes.take(), Some([].into()));
    /// # Ok::<(), folio_broker::Error>(())
    /// ```
    pub fn track_topics(&self) -> TopicChanges {
        self.0.registry.lock().trackers.add()
    }
}

#[cfg(all(test, not(any(loom, shuttle))))]
mod tests {
    use super::{MAX_NAMES, Trackers};

    #[test]
    fn a_tracker_that_overflows_says_so_and_starts_again() {
        let mut trackers = Trackers::default();
        let mut changes = trackers.add();
        assert_eq!(changes.take(), None);

        for index in 0..MAX_NAMES + 2 {
            trackers.record(&index.to_string());
        }
        assert_eq!(changes.take(), None);

        trackers.record("orders");
        assert_eq!(changes.take(), Some(["orders".to_owned()].into()));
    }
}
