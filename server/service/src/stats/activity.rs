//! Records which topics and subscriptions were used between two checks for inactive ones.

use std::collections::{BTreeMap, BTreeSet};

use folio_sync::Mutex;

/// The use of one topic.
#[derive(Default)]
pub(crate) struct Use {
    was_deleted: bool,
    subscriptions: BTreeSet<String>,
}

impl Use {
    /// Returns `true` if the durable subscription `name` was used or deleted.
    pub(crate) fn includes(&self, name: &str) -> bool {
        self.was_deleted || self.subscriptions.contains(name)
    }
}

/// The topics that were used, by stored name.
type Used = BTreeMap<String, Use>;

/// Holds `None`, and records nothing, while no policy deletes inactive topics or subscriptions.
#[derive(Default)]
pub struct Activity(Mutex<Option<Used>>);

impl Activity {
    /// Restarts the inactive time of `topic`, and of its `subscription`.
    pub fn record(&self, topic: &str, subscription: Option<&str>) {
        if let Some(used) = &mut *self.0.lock() {
            used.entry(topic.to_owned()).or_default().subscriptions.extend(subscription.map(str::to_owned));
        }
    }

    /// Keeps a new topic with the name `topic` from inheriting any inactive time.
    pub(crate) fn record_deletion(&self, topic: &str) {
        if let Some(used) = &mut *self.0.lock() {
            used.entry(topic.to_owned()).or_default().was_deleted = true;
        }
    }

    /// Returns `true` if `topic`, or else its `subscription`, was used since the last [`take`](Self::take).
    pub(crate) fn contains(&self, topic: &str, subscription: Option<&str>) -> bool {
        let used = self.0.lock();
        let found = used.as_ref().and_then(|used| used.get(topic));
        found.is_some_and(|found| subscription.is_none_or(|name| found.includes(name)))
    }

    /// Returns what has been recorded since the last call, and starts recording if necessary.
    pub(crate) fn take(&self) -> Used {
        self.0.lock().replace(Used::new()).unwrap_or_default()
    }

    pub(crate) fn stop(&self) {
        *self.0.lock() = None;
    }
}
