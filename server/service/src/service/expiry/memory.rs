//! Limits the memory of the watches of closed topics. That of an open topic is part of the topic's own.
//!
//! At the limit, the watches that are due last are *forgotten*, so the others still reach their time. A forgotten topic
//! gets a new watch later, which only delays its deletion.

use tokio::time::Instant;

use super::watch::Watch;
use crate::names::TopicName;
use crate::service::Service;

/// The part of the memory budget for the watches.
pub(super) const WATCHES_DIVISOR: u64 = 16;
/// The part for the [names that are used](crate::stats::Stats::activity) between two sweeps.
pub(super) const ACTIVITY_DIVISOR: u64 = 64;

/// The memory of a watch and of its deadline in half-full trees, without the subscriptions and the text of the name.
pub(super) const BYTES_PER_WATCH: usize = 640;

pub(super) fn estimated_bytes(name: &TopicName, watch: &Watch) -> usize {
    // The deadline has a copy of the name.
    BYTES_PER_WATCH + 2 * (name.namespace.len() + name.local.len()) + watch.subscription_bytes()
}

/// The watches to forget.
#[derive(Default)]
pub(super) struct Excess {
    pub(super) names: Vec<TopicName>,
    /// The first time at which one of them would be due.
    pub(super) first_due: Option<Instant>,
}

/// Selects the `watches` to forget, so that the others take at most `max_bytes`. The one that is due first stays.
pub(super) fn excess<'a>(
    service: &Service,
    watches: impl Iterator<Item = (&'a TopicName, &'a Watch)>,
    max_bytes: usize,
) -> Excess {
    let mut watches: Vec<_> =
        watches.map(|(name, watch)| (service.due_time(name, watch), name, watch)).collect();
    watches.sort_by_key(|(due, ..)| (due.is_none(), *due));

    let mut excess = Excess::default();
    let mut bytes = 0;
    for (index, (due, name, watch)) in watches.into_iter().enumerate() {
        bytes += estimated_bytes(name, watch);
        if bytes > max_bytes && index > 0 {
            excess.names.push(name.clone());
            excess.first_due = excess.first_due.or(due);
        }
    }
    excess
}
