//! Groups partitions under their topic, and selects one page of topics.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Range;

use folio_service::catalog::Kind;
use folio_service::names::TopicName;
use folio_service::stats::{ServerSnapshot, TopicSnapshot, float};
use folio_service::topics::Topics;

use crate::admin::console::format::encode;

const TOPICS_PER_PAGE: usize = 50;

/// A topic, with its partitions if it has any.
pub(super) struct Group<'a> {
    pub(super) name: String,
    /// The name and the number of partitions of a partitioned topic.
    pub(super) partitioned: Option<(TopicName, u32)>,
    /// The topic itself, or those of its partitions that the snapshot has, in order.
    pub(super) parts: Vec<&'a TopicSnapshot>,
}

impl Group<'_> {
    fn total<T: std::iter::Sum>(&self, value: impl Fn(&TopicSnapshot) -> T) -> T {
        self.parts.iter().map(|part| value(part)).sum()
    }

    pub(super) fn is_open(&self) -> bool {
        self.parts.iter().any(|part| part.ledger.is_some())
    }

    pub(super) fn is_stalled(&self) -> bool {
        self.parts.iter().any(|part| is_stalled(part))
    }
}

pub(super) fn is_stalled(topic: &TopicSnapshot) -> bool {
    !topic.publish_stalls.is_empty()
        || topic.replication_stalls.values().any(|stalls| !stalls.is_empty())
        || topic.subscriptions.values().any(|subscription| !subscription.stalls.is_empty())
}

/// Returns the topics of `server`. A single server also has those whose partitions are all unused.
pub(super) fn of<'a>(server: &'a ServerSnapshot, topics: &Topics) -> Vec<Group<'a>> {
    let recorded =
        topics.catalog.names(Kind::Topic, "").into_iter().filter_map(|name| TopicName::parse(&name).ok());
    let counted = recorded.map(|name| (topics.partitions(&name), name)).filter(|(count, _)| *count > 0);
    let mut partitioned: BTreeMap<_, _> =
        counted.map(|(count, name)| (name, (count, BTreeMap::new()))).collect();
    let mut groups = Vec::with_capacity(server.topics.len());
    for topic in &server.topics {
        let parent =
            topic.name.parent().and_then(|(parent, index)| Some((partitioned.get_mut(&parent)?, index)));
        match parent {
            Some(((count, parts), index)) if index < *count => drop(parts.insert(index, topic)),
            _ => groups.push(Group { name: topic.name.to_string(), partitioned: None, parts: vec![topic] }),
        }
    }
    partitioned.retain(|_, (_, parts)| server.membership.is_none() || !parts.is_empty());
    groups.extend(partitioned.into_iter().map(|(name, (count, parts))| Group {
        name: name.to_string(),
        partitioned: Some((name, count)),
        parts: parts.into_values().collect(),
    }));
    groups
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Order {
    Name,
    In,
    Out,
    #[default]
    Backlog,
    Storage,
}

impl Order {
    pub(super) fn parameter(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    /// Returns the value by which `group` is sorted, largest first. The bits of a positive number sort like it.
    fn weight(self, group: &Group<'_>) -> u64 {
        let total = group.total(|topic| match self {
            Self::Name => 0.0,
            Self::In => topic.inbound.message_rate,
            Self::Out => topic.outbound.message_rate,
            Self::Backlog => float(topic.backlog()),
            Self::Storage => float(topic.storage_bytes),
        });
        // The sum of no numbers is -0.0.
        total.abs().to_bits()
    }
}

/// The query parameters of the overview.
#[derive(Clone, Default, serde::Deserialize)]
#[serde(default)]
pub(in crate::admin::console) struct Selection {
    /// Text that the full name of a topic or partition must contain, ignoring case. A full name selects only itself.
    pub(super) filter: String,
    /// Whether to select only topics on which something is not advancing.
    pub(super) stalled: bool,
    pub(super) sort: Order,
    pub(super) page: usize,
}

/// The topics of one page.
pub(super) struct Selected<'a> {
    pub(super) groups: Vec<Group<'a>>,
    pub(super) page: usize,
    pub(super) pages: usize,
}

impl Selection {
    pub(super) fn link(&self) -> String {
        let Self { filter, stalled, sort, page } = self;
        format!("?filter={}&stalled={stalled}&sort={}&page={page}", encode(filter), sort.parameter())
    }

    /// Retains the topics whose names are wanted, and the wanted partitions of the others.
    fn retain(groups: &mut Vec<Group<'_>>, is_wanted: impl Fn(&str) -> bool) {
        groups.retain_mut(|group| {
            if is_wanted(&group.name) {
                return true;
            }
            group.parts.retain(|part| group.partitioned.is_some() && is_wanted(&part.name.to_string()));
            !group.parts.is_empty()
        });
    }

    pub(super) fn apply<'a>(&self, mut groups: Vec<Group<'a>>) -> Selected<'a> {
        let exact = TopicName::parse(&self.filter).ok().filter(|name| name.to_string() == self.filter);
        let has_exact = |group: &Group<'_>| {
            group.name == self.filter || group.parts.iter().any(|part| Some(&part.name) == exact.as_ref())
        };
        if groups.iter().any(has_exact) {
            Self::retain(&mut groups, |name| name == self.filter);
        } else if !self.filter.is_empty() {
            let filter = self.filter.to_lowercase();
            Self::retain(&mut groups, |name| name.to_lowercase().contains(&filter));
        }
        groups.retain(|group| !self.stalled || group.is_stalled());
        let pages = groups.len().div_ceil(TOPICS_PER_PAGE).max(1);
        let page = self.page.clamp(1, pages);
        let mut ranked: Vec<_> =
            groups.into_iter().map(|group| (Reverse(self.sort.weight(&group)), group)).collect();
        let range =
            sort_range(&mut ranked, (page - 1) * TOPICS_PER_PAGE..page * TOPICS_PER_PAGE, |one, other| {
                (one.0, &one.1.name).cmp(&(other.0, &other.1.name))
            });
        Selected { groups: ranked.drain(range).map(|(_, group)| group).collect(), page, pages }
    }
}

/// Moves into `range` what a full sort would, in linear time. Returns the part of `range` that `items` has.
fn sort_range<T>(
    items: &mut [T],
    range: Range<usize>,
    compare: impl Fn(&T, &T) -> std::cmp::Ordering + Copy,
) -> Range<usize> {
    let (start, end) = (range.start.min(items.len()), range.end.min(items.len()));
    for (length, rank) in [(items.len(), end), (end, start)] {
        if rank < length {
            items[..length].select_nth_unstable_by(rank, compare);
        }
    }
    items[start..end].sort_unstable_by(compare);
    start..end
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sorted_range_equals_that_of_a_full_sort() {
        for (start, end) in [(0, 0), (0, 50), (50, 100), (100, 150), (150, 200)] {
            let mut items: Vec<_> = (0..127).map(|index| index * 31 % 127).collect();
            let range = sort_range(&mut items, start..end, usize::cmp);
            assert!(items.drain(range).eq(start..end.min(127)), "{start}..{end}");
        }
    }
}
