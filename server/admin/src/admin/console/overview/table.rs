//! The table of topics, with their subscriptions, consumers and partitions.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use folio_broker::RemoteState;
use folio_broker::ledger::LedgerState;
use folio_service::stats::{Stall, SubscriptionSnapshot, TopicSnapshot, float, type_name};
use maud::{Markup, html};

use super::groups::{Group, is_stalled};
use super::selection::{Order, Selected, Selection};
use crate::admin::console::format::{number, rate, size};
use crate::admin::console::layout::{cell, stall, stalls, topic_link};

/// The maximum number of subscriptions and partitions shown for a topic, and of consumers for a subscription.
const MAX_LISTED: usize = 10;
/// Replaces [`MAX_LISTED`] if only one topic is selected.
const MAX_LISTED_ALONE: usize = 200;

fn omitted_row(total: usize, shown: usize, title: &str) -> Markup {
    html! {
        @if total > shown {
            tr.more { th.muted colspan="8" { (title) " not shown: " (number(total - shown)) } }
        }
    }
}

fn partition_index(partition: &TopicSnapshot) -> u32 {
    partition.name.parent().map_or(0, |(_, index)| index)
}

/// Shows the stalls that `stalls_of` selects. Of several stalled partitions, it shows the first and counts the rest.
fn stall_row<'a>(
    group: &Group<'a>,
    stalls_of: impl Fn(&'a TopicSnapshot) -> Option<&'a Vec<Stall>>,
) -> Markup {
    let mut stalled = group.parts.iter().filter_map(|part| {
        let reasons = stalls_of(part)?;
        if reasons.is_empty() { None } else { Some((part, reasons)) }
    });
    let Some((first, reasons)) = stalled.next() else { return html! {} };

    // The row above has the sum of all partitions, but the figures of a reason are those of one.
    let index = partition_index(first);
    let scope = match stalled.count() {
        0 => format!("In partition {index} alone"),
        others => format!("{} partitions are held up. In partition {index} alone", number(others + 1)),
    };

    html! {
        tr.diagnosis { td.text colspan="8" {
            @if group.partitioned.is_none() {
                (stalls(reasons))
            } @else {
                @for reason in reasons {
                    (stall(&format!("{scope}: {}", reason.message)))
                }
            }
        } }
    }
}

/// Shows a subscription, given as its state on each partition.
fn subscription_row(name: &str, states: &[&SubscriptionSnapshot]) -> Markup {
    let total = |value: fn(&SubscriptionSnapshot) -> u64| states.iter().copied().map(value).sum::<u64>();

    html! {
        tr.subscription {
            th scope="row" {
                bdi { (name) }
                span.tag { (states.iter().find_map(|state| state.kind).map_or("subscription", type_name)) }
                @if states.iter().any(|state| !state.is_durable) { span.tag { "non-durable" } }
            }
            td {}
            (cell("Out/s", rate(states.iter().map(|state| state.traffic.message_rate).sum())))
            (cell("Backlog", number(total(|state| state.backlog))))
            (cell("Backlog size", size(float(total(|state| state.backlog_bytes)))))
            td {} td {}
            (cell("Consumers", number(total(|state| state.consumers.len() as u64))))
        }
    }
}

fn consumer_rows(subscription: &SubscriptionSnapshot, max: usize) -> Markup {
    html! {
        @for consumer in subscription.consumers.iter().take(max) {
            tr.consumer {
                th scope="row" {
                    @if consumer.name.is_empty() { "unnamed" } @else { bdi { (consumer.name) } }
                    span.muted title={ "connected since " (consumer.peer.connected_since()) } {
                        " · " (consumer.peer.client.address) " · " bdi { (consumer.peer.client.version) }
                    }
                    @if !consumer.is_active && !subscription.is_shared() { span.tag { "standby" } }
                }
                td {}
                (cell("Out/s", rate(consumer.traffic.message_rate)))
                td.muted colspan="5" {
                    // The count can be seconds old, unlike the backlog.
                    @let unacked = if subscription.backlog == 0 { 0 } else { consumer.unacked };
                    @if subscription.is_shared() { (number(unacked)) " unacknowledged, " }
                    (number(consumer.permits.max(0))) " permits"
                }
            }
        }
        (omitted_row(subscription.consumers.len(), max, "Consumers"))
    }
}

fn remote_rows(group: &Group<'_>) -> Markup {
    let mut clusters = BTreeMap::<_, Vec<_>>::new();
    for remote in group.parts.iter().flat_map(|part| &part.remotes) {
        clusters.entry(&remote.name).or_default().push(remote);
    }

    html! {
        @for (cluster, states) in clusters {
            @let problem = states.iter().map(|remote| remote.state).find(|state| *state != RemoteState::Connected);
            tr.subscription {
                th scope="row" {
                    span.muted { "to cluster " } bdi { (cluster) }
                    span.tag.good[problem.is_none()].bad[problem.is_some()] {
                        (format!("{:?}", problem.unwrap_or(RemoteState::Connected)).to_lowercase())
                    }
                }
                td {}
                (cell("Entries/s", number(states.iter().map(|remote| remote.entries_per_second).sum::<u64>())))
                (cell("Backlog", number(states.iter().map(|remote| remote.backlog).sum::<u64>())))
                (cell("Backlog size", size(float(states.iter().map(|remote| remote.backlog_bytes).sum()))))
                td colspan="3" {}
            }
            (stall_row(group, |part| part.replication_stalls.get(cluster)))
        }
    }
}

fn state_tag(topic: &TopicSnapshot) -> Markup {
    html! {
        @match topic.ledger.map(|ledger| ledger.state) {
            None => span.tag { "not open" },
            Some(LedgerState::Terminated) => span.tag { "terminated" },
            Some(LedgerState::WriteFailed) => span.tag.bad { "writes failing" },
            Some(_) => {},
        }
    }
}

fn total_cells(parts: &[&TopicSnapshot]) -> Markup {
    let total = |value: fn(&TopicSnapshot) -> u64| parts.iter().copied().map(value).sum::<u64>();
    // The sum of no numbers is -0.0, which would be shown with its sign.
    let total_rate =
        |value: fn(&TopicSnapshot) -> f64| rate(parts.iter().copied().map(value).sum::<f64>().abs());

    html! {
        (cell("In/s", total_rate(|topic| topic.inbound.message_rate)))
        (cell("Out/s", total_rate(|topic| topic.outbound.message_rate)))
        (cell("Backlog", number(total(TopicSnapshot::backlog))))
        (cell("Backlog size", size(float(total(|topic| topic.backlog_bytes)))))
        @if parts.iter().all(|part| part.name.is_persistent) {
            (cell("Storage", size(float(total(|topic| topic.storage_bytes)))))
        } @else {
            td {}
        }
        (cell("Producers", number(total(|topic| topic.producers.len() as u64))))
        (cell("Consumers", number(total(|topic| topic.consumers() as u64))))
    }
}

/// Shows up to `max` subscriptions of a topic, each with its stalls and consumers.
fn subscription_rows(group: &Group<'_>, max: usize) -> Markup {
    let mut by_name = BTreeMap::<_, Vec<&SubscriptionSnapshot>>::new();
    for (name, subscription) in group.parts.iter().flat_map(|part| &part.subscriptions) {
        by_name.entry(name).or_default().push(subscription);
    }

    // The list may be cut, so the subscriptions that need attention come first.
    let mut subscriptions: Vec<_> = by_name.into_iter().collect();
    subscriptions.sort_by_cached_key(|(_, states)| {
        let has_stalls = states.iter().any(|state| !state.stalls.is_empty());
        let backlog: u64 = states.iter().map(|state| state.backlog).sum();
        Reverse((has_stalls, backlog))
    });

    html! {
        @for (name, states) in subscriptions.iter().take(max) {
            (subscription_row(name, states))
            (stall_row(group, |part| Some(&part.subscriptions.get(*name)?.stalls)))
            @if group.partitioned.is_none() { (consumer_rows(states[0], max)) }
        }
        (omitted_row(subscriptions.len(), max, "Subscriptions"))
    }
}

fn partition_rows(partitions: &[&TopicSnapshot], max: usize) -> Markup {
    html! {
        @for partition in partitions.iter().take(max) {
            tr.partition data-key=(partition_index(partition)) {
                th scope="row" {
                    (topic_link(&partition.name, &format!("partition {}", partition_index(partition))))
                    (state_tag(partition))
                    @if is_stalled(partition) { span.tag.warn { "held up" } }
                }
                (total_cells(&[partition]))
            }
        }
        (omitted_row(partitions.len(), max, "Partitions"))
    }
}

/// Says how much a topic stores although nothing consumes it.
fn unconsumed_row(group: &Group<'_>) -> Markup {
    let bytes: u64 = group.parts.iter().map(|part| part.unconsumed_bytes).sum();
    html! {
        @if bytes > 0 {
            tr.diagnosis { td.text colspan="8" {
                "No subscription consumes " (size(float(bytes))) " of this topic. "
                "It grows with each message, unless you have set a retention."
            } }
        }
    }
}

fn topic_rows(group: &Group<'_>, max: usize) -> Markup {
    html! {
        tbody data-key=(group.name) {
            tr.topic {
                th scope="row" {
                    @if let Some(topic) = &group.partitioned {
                        (topic_link(&topic.name, &group.name))
                        span.tag.warn[topic.is_partial] {
                            @if topic.is_partial { "counts only " (number(group.parts.len())) " of " }
                            (number(topic.partitions)) " partitions"
                        }
                    } @else {
                        (topic_link(&group.parts[0].name, &group.name))
                        (state_tag(group.parts[0]))
                    }
                }
                (total_cells(&group.parts))
            }

            (stall_row(group, |part| Some(&part.publish_stalls)))
            (unconsumed_row(group))
            (remote_rows(group))
            (subscription_rows(group, max))
            @if group.partitioned.is_some() { (partition_rows(&group.parts, max)) }
        }
    }
}

/// Shows the heading of the topics, with the links and the form that filter them.
fn filter_bar(selection: &Selection, stalled_count: usize) -> Markup {
    let link = |stalled| Selection { stalled, sort: selection.sort, ..Selection::default() }.link();
    let is_filtered = !selection.filter.is_empty() || selection.stalled;

    html! {
        div #topics .bar {
            h2 { @if selection.stalled { "Topics that are held up" } @else { "Topics" } }
            @if stalled_count > 0 { a.warn href=(link(true)) { (number(stalled_count)) " held up" } }
            @if is_filtered { a href=(link(false)) { "Show all" } }

            form #filter autocomplete="off" {
                input type="search" name="filter" value=(selection.filter)
                    placeholder="Topic name" aria-label="Topic name";
                input type="hidden" name="sort" value=(selection.sort.parameter());
                @if selection.stalled { input type="hidden" name="stalled" value="true"; }
                " " button { "Filter" }
            }
        }
    }
}

fn column_headings(selection: &Selection) -> Markup {
    let sortable = |title: &str, sort: Order| {
        let direction = if sort == Order::Name { "ascending" } else { "descending" };
        let link = Selection { sort, page: 1, ..selection.clone() }.link();
        html! { th aria-sort=[(sort == selection.sort).then_some(direction)] { a href=(link) { (title) } } }
    };

    html! {
        tr {
            (sortable("Topic, subscriptions and consumers", Order::Name))
            (sortable("In/s", Order::In))
            (sortable("Out/s", Order::Out))
            (sortable("Backlog", Order::Backlog))
            th { "Backlog size" }
            (sortable("Storage", Order::Storage))
            th { "Producers" }
            th { "Consumers" }
        }
    }
}

pub(super) fn topics(all: Vec<Group<'_>>, selection: &Selection, is_in_cluster: bool) -> Markup {
    let is_empty = all.is_empty();
    let stalled_count = all.iter().filter(|group| group.is_stalled()).count();

    let Selected { groups, page, pages } = selection.apply(all);
    let max = if groups.len() == 1 && pages == 1 { MAX_LISTED_ALONE } else { MAX_LISTED };
    let page_link = |page| Selection { page, ..selection.clone() }.link();

    html! {
        (filter_bar(selection, stalled_count))

        @if is_empty && is_in_cluster {
            p.card.muted { "No topic is open on this broker." }
        } @else if is_empty {
            p.card.muted { "There are no topics yet. A topic is created when a client first uses it." }
        } @else if selection.stalled && stalled_count == 0 {
            p.card.muted { "Nothing is held up." }
        } @else if selection.stalled && groups.is_empty() {
            p.card.muted { "No topic that is held up has “" bdi { (selection.filter) } "” in its name." }
        } @else if groups.is_empty() {
            p.card.muted { "No topic name contains “" bdi { (selection.filter) } "”." }
        } @else {
            div.card { table.topics {
                thead { (column_headings(selection)) }
                @for group in &groups { (topic_rows(group, max)) }
            } }
        }

        @if pages > 1 {
            nav #pages {
                @if page > 1 { a rel="prev" href=(page_link(page - 1)) { "Previous" } }
                span.muted { "Page " (number(page)) " of " (number(pages)) }
                @if page < pages { a rel="next" href=(page_link(page + 1)) { "Next" } }
            }
        }
    }
}
