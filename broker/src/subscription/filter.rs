//! Filters, which decide whether a Shared or `Key_Shared` subscription delivers an entry.

use super::Subscription;
use crate::consumer::{Filter, Filtered, Message};

impl Subscription {
    /// Returns a handle whose [consumers](Self::consumer) request that `filter` decides which entries are delivered.
    ///
    /// The subscription adopts the filter of its first consumer. When that consumer leaves, it adopts that of another,
    /// which may be none. Only Shared and `Key_Shared` subscriptions apply a filter.
    ///
    /// `filter` runs on the dispatcher, and must not block. If it panics, the entry is delivered.
    #[must_use]
    pub fn with_filter(self, filter: impl Fn(&Message) -> Filtered + Send + Sync + 'static) -> Self {
        self.requesting_filter(Some(Filter::new(filter)))
    }

    pub(crate) fn requesting_filter(self, filter: Option<Filter>) -> Self {
        Self(self.0, self.1, filter)
    }
}
