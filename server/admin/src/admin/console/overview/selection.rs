//! Filters and sorts the topics, and selects one page of them.

use std::cmp::Ordering;
use std::ops::Range;

use folio_service::names::TopicName;
use folio_service::stats::{TopicSnapshot, float};

use super::groups::Group;
use crate::admin::console::paths::encode;

const TOPICS_PER_PAGE: usize = 50;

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

    /// Returns the value by which `group` is sorted, largest first.
    fn weight(self, group: &Group<'_>) -> f64 {
        let value = |topic: &TopicSnapshot| match self {
            Self::Name => 0.0,
            Self::In => topic.inbound.message_rate,
            Self::Out => topic.outbound.message_rate,
            Self::Backlog => float(topic.backlog()),
            Self::Storage => float(topic.storage_bytes),
        };

        // The sum of no numbers is -0.0, which would not tie with 0.0.
        group.parts.iter().copied().map(value).sum::<f64>().abs()
    }
}

/// A topic with its weight, which is summed once instead of in each comparison.
struct Ranked<'a> {
    weight: f64,
    group: Group<'a>,
}

impl Ranked<'_> {
    fn compare(&self, other: &Self) -> Ordering {
        // The name breaks ties, so that topics keep their pages from one request to the next.
        other.weight.total_cmp(&self.weight).then_with(|| self.group.name.cmp(&other.group.name))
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
    /// Removes the spaces around a pasted name.
    pub(in crate::admin::console) fn trimmed(&self) -> Self {
        Self { filter: self.filter.trim().to_owned(), ..self.clone() }
    }

    pub(super) fn link(&self) -> String {
        let Self { filter, stalled, sort, page } = self;
        format!("?filter={}&stalled={stalled}&sort={}&page={page}", encode(filter), sort.parameter())
    }

    /// Returns the requested page of the matching topics, or the nearest page that exists.
    pub(super) fn apply<'a>(&self, mut groups: Vec<Group<'a>>) -> Selected<'a> {
        self.filter_by_name(&mut groups);
        if self.stalled {
            groups.retain(Group::is_stalled);
        }

        let pages = groups.len().div_ceil(TOPICS_PER_PAGE).max(1);
        let page = self.page.clamp(1, pages);
        let start = (page - 1) * TOPICS_PER_PAGE;

        let mut ranked: Vec<_> =
            groups.into_iter().map(|group| Ranked { weight: self.sort.weight(&group), group }).collect();
        let range = sort_range(&mut ranked, start..start + TOPICS_PER_PAGE, Ranked::compare);
        Selected { groups: ranked.drain(range).map(|ranked| ranked.group).collect(), page, pages }
    }

    fn filter_by_name(&self, groups: &mut Vec<Group<'_>>) {
        let full_name = TopicName::parse(&self.filter).ok().filter(|name| name.to_string() == self.filter);
        let has_exact_match = groups.iter().any(|group| {
            group.name == self.filter || group.parts.iter().any(|part| Some(&part.name) == full_name.as_ref())
        });

        // Without exact matches, a topic whose name is a prefix of another could never be selected alone.
        if has_exact_match {
            retain_by_name(groups, |name| name == self.filter);
        } else if !self.filter.is_empty() {
            let filter = self.filter.to_lowercase();
            retain_by_name(groups, |name| name.to_lowercase().contains(&filter));
        }
    }
}

/// Retains the topics whose names are wanted, and the wanted partitions of the others.
fn retain_by_name(groups: &mut Vec<Group<'_>>, is_wanted: impl Fn(&str) -> bool) {
    groups.retain_mut(|group| {
        if is_wanted(&group.name) {
            return true;
        }

        let Some(topic) = &mut group.partitioned else { return false };
        let all = group.parts.len();
        group.parts.retain(|part| is_wanted(&part.name.to_string()));
        topic.is_partial |= group.parts.len() < all;
        !group.parts.is_empty()
    });
}

/// Puts the items into `range` that a full sort would put there, without sorting the other items.
///
/// Returns the part of `range` that lies within `items`.
fn sort_range<T>(
    items: &mut [T],
    range: Range<usize>,
    compare: impl Fn(&T, &T) -> Ordering + Copy,
) -> Range<usize> {
    let start = range.start.min(items.len());
    let end = range.end.min(items.len());

    // Two selections in linear time separate the later items, and then the earlier items.
    if end < items.len() {
        items.select_nth_unstable_by(end, compare);
    }
    if start < end {
        items[..end].select_nth_unstable_by(start, compare);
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
