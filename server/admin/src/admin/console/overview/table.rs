//! The table of topics, with their subscriptions, consumers and partitions.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use folio_broker::RemoteState;
use folio_broker::ledger::LedgerState;
use folio_service::stats::{Stall, SubscriptionSnapshot, TopicSnapshot, float, type_name};
use maud::{Markup, html};

use super::groups::{Group, Order, Selected, Selection, is_stalled};
use crate::admin::console::format::{number, rate, size};
use crate::admin::console::layout::{stall, stalls, topic_link};

/// The maximum number of subscriptions and partitions shown for a topic, and of consumers for a subscription.
const MAX_LISTED: usize = 10;
/// Replaces [`MAX_LISTED`] if only one topic is selected.
const MAX_LISTED_ALONE: usize = 200;

fn omitted(total: usize, shown: usize, what: &str) -> Markup {
    html! { @if total > shown { tr.more { th.muted colspan="8" { (what) " not shown: " (number(total - shown)) } } } }
}

fn index(partition: &TopicSnapshot) -> u32 {
    partition.name.parent().map_or(0, |(_, index)| index)
}

/// Shows the reasons of the first of `parts` that has any, and how many others have some.
fn stall_row<'a>(group: &Group<'a>, of: impl Fn(&'a TopicSnapshot) -> Option<&'a Vec<Stall>>) -> Markup {
    let mut stalled =
        group.parts.iter().filter_map(|part| Some((part, of(part).filter(|all| !all.is_empty())?)));
    html! {
        @if let Some((part, reasons)) = stalled.next() {
            tr.diagnosis { td.text colspan="8" {
                @if group.partitioned.is_none() {
                    (stalls(reasons))
                } @else {
                    @let others = match stalled.count() { 0 => String::new(), count => format!(" (and {count} more)") };
                    @for reason in reasons {
                        (stall(&format!("Partition {}{others}: {}", index(part), reason.message)))
                    }
                }
            } }
        }
    }
}

/// Shows a subscription, given as its state on each partition.
fn subscription_row(name: &str, each: &[&SubscriptionSnapshot]) -> Markup {
    let total = |value: fn(&SubscriptionSnapshot) -> u64| each.iter().copied().map(value).sum::<u64>();
    html! {
        tr.subscription {
            th scope="row" {
                bdi { (name) }
                span.tag { (each.iter().find_map(|part| part.kind).map_or("subscription", type_name)) }
                @if each.iter().any(|part| !part.is_durable) { span.tag { "non-durable" } }
            }
            td {}
            td { (rate(each.iter().map(|part| part.traffic.message_rate).sum())) }
            td { (number(total(|part| part.backlog))) }
            td { (size(float(total(|part| part.backlog_bytes)))) }
            td {} td {}
            td { (number(total(|part| part.consumers.len() as u64))) }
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
                td { (rate(consumer.traffic.message_rate)) }
                td.muted colspan="5" {
                    // The count can be seconds old, unlike the backlog.
                    @let unacked = if subscription.backlog == 0 { 0 } else { consumer.unacked };
                    @if subscription.is_shared() { (number(unacked)) " unacknowledged, " }
                    (number(consumer.permits.max(0))) " permits"
                }
            }
        }
        (omitted(subscription.consumers.len(), max, "Consumers"))
    }
}

fn remote_rows(group: &Group<'_>) -> Markup {
    let mut clusters = BTreeMap::<_, Vec<_>>::new();
    for remote in group.parts.iter().flat_map(|part| &part.remotes) {
        clusters.entry(&remote.name).or_default().push(remote);
    }
    html! {
        @for (cluster, each) in clusters {
            @let down = each.iter().map(|remote| remote.state).find(|state| *state != RemoteState::Connected);
            tr.subscription {
                th scope="row" {
                    span.muted { "to cluster " } bdi { (cluster) }
                    span.tag.good[down.is_none()].bad[down.is_some()] {
                        (format!("{:?}", down.unwrap_or(RemoteState::Connected)).to_lowercase())
                    }
                }
                td {}
                td { (number(each.iter().map(|remote| remote.entries_per_second).sum::<u64>())) }
                td { (number(each.iter().map(|remote| remote.backlog).sum::<u64>())) }
                td { (size(float(each.iter().map(|remote| remote.backlog_bytes).sum()))) }
                td colspan="3" {}
            }
            (stall_row(group, |part| part.replication_stalls.get(cluster)))
        }
    }
}

fn state(topic: &TopicSnapshot) -> Markup {
    html! {
        @match topic.ledger.map(|ledger| ledger.state) {
            None => span.tag { "not open" },
            Some(LedgerState::Terminated) => span.tag { "terminated" },
            Some(LedgerState::WriteFailed) => span.tag.bad { "writes failing" },
            Some(_) => {},
        }
    }
}

fn totals(parts: &[&TopicSnapshot]) -> Markup {
    let total = |value: fn(&TopicSnapshot) -> u64| parts.iter().copied().map(value).sum::<u64>();
    let total_rate =
        |value: fn(&TopicSnapshot) -> f64| rate(parts.iter().copied().map(value).sum::<f64>().abs());
    html! {
        td { (total_rate(|topic| topic.inbound.message_rate)) }
        td { (total_rate(|topic| topic.outbound.message_rate)) }
        td { (number(total(TopicSnapshot::backlog))) }
        td { (size(float(total(|topic| topic.backlog_bytes)))) }
        td {
            @if parts.iter().all(|part| part.name.is_persistent) { (size(float(total(|topic| topic.storage_bytes)))) }
        }
        td { (number(total(|topic| topic.producers.len() as u64))) }
        td { (number(total(|topic| topic.consumers() as u64))) }
    }
}

fn topic_rows(group: &Group<'_>, max: usize) -> Markup {
    let mut by_name = BTreeMap::<_, Vec<&SubscriptionSnapshot>>::new();
    for (name, subscription) in group.parts.iter().flat_map(|part| &part.subscriptions) {
        by_name.entry(name).or_default().push(subscription);
    }
    let mut subscriptions: Vec<_> = by_name.into_iter().collect();
    subscriptions.sort_by_cached_key(|(_, each)| {
        Reverse((
            each.iter().any(|part| !part.stalls.is_empty()),
            each.iter().map(|part| part.backlog).sum::<u64>(),
        ))
    });
    html! {
        tbody {
            tr.topic {
                th scope="row" {
                    @match &group.partitioned {
                        Some((name, count)) => {
                            (topic_link(name, &group.name)) span.tag { (number(count)) " partitions" }
                        },
                        None => { (topic_link(&group.parts[0].name, &group.name)) (state(group.parts[0])) },
                    }
                }
                (totals(&group.parts))
            }
            (stall_row(group, |part| Some(&part.publish_stalls)))
            (remote_rows(group))
            @for (name, each) in subscriptions.iter().take(max) {
                (subscription_row(name, each))
                (stall_row(group, |part| Some(&part.subscriptions.get(*name)?.stalls)))
                @if group.partitioned.is_none() { (consumer_rows(each[0], max)) }
            }
            (omitted(subscriptions.len(), max, "Subscriptions"))
            @if group.partitioned.is_some() {
                @for part in group.parts.iter().take(max) {
                    tr.partition {
                        th scope="row" {
                            (topic_link(&part.name, &format!("partition {}", index(part))))
                            (state(part))
                            @if is_stalled(part) { span.tag.warn { "held up" } }
                        }
                        (totals(&[part]))
                    }
                }
                (omitted(group.parts.len(), max, "Partitions"))
            }
        }
    }
}

pub(super) fn topics(all: Vec<Group<'_>>, selection: &Selection, is_in_cluster: bool) -> Markup {
    let (is_empty, stalled) = (all.is_empty(), all.iter().filter(|group| group.is_stalled()).count());
    let Selected { groups, page, pages } = selection.apply(all);
    let max = if groups.len() == 1 && pages == 1 { MAX_LISTED_ALONE } else { MAX_LISTED };
    let link = |sort, page| Selection { sort, page, ..selection.clone() }.link();
    let unfiltered = |stalled| Selection { stalled, sort: selection.sort, ..Selection::default() }.link();
    let heading = |title: &str, order: Order| {
        let direction = if order == Order::Name { "ascending" } else { "descending" };
        html! { th aria-sort=[(order == selection.sort).then_some(direction)] { a href=(link(order, 1)) { (title) } } }
    };
    html! {
        div #topics .bar {
            h2 { "Topics" }
            span { @if stalled > 0 { a.warn href=(unfiltered(true)) { (number(stalled)) " held up" } } }
            span { @if !selection.filter.is_empty() || selection.stalled { a href=(unfiltered(false)) { "Show all" } } }
            form {
                input type="search" name="filter" value=(selection.filter)
                    placeholder="Topic name" aria-label="Topic name";
                input type="hidden" name="sort" value=(selection.sort.parameter());
                " " button { "Filter" }
            }
        }
        @if is_empty && is_in_cluster {
            p.card.muted { "No topic is open on this broker." }
        } @else if is_empty {
            p.card.muted { "There are no topics yet. A topic is created when a client first uses it." }
        } @else if groups.is_empty() && selection.stalled {
            p.card.muted { "Nothing is held up." }
        } @else if groups.is_empty() {
            p.card.muted { "No topic name contains “" bdi { (selection.filter) } "”." }
        } @else {
            div.card { table.topics {
                thead { tr {
                    (heading("Topic, subscriptions and consumers", Order::Name))
                    (heading("In/s", Order::In)) (heading("Out/s", Order::Out)) (heading("Backlog", Order::Backlog))
                    th { "Backlog size" } (heading("Storage", Order::Storage)) th { "Producers" } th { "Consumers" }
                } }
                @for group in &groups { (topic_rows(group, max)) }
            } }
        }
        @if pages > 1 {
            nav {
                @if page > 1 { a rel="prev" href=(link(selection.sort, page - 1)) { "Previous" } }
                span.muted { "Page " (number(page)) " of " (number(pages)) }
                @if page < pages { a rel="next" href=(link(selection.sort, page + 1)) { "Next" } }
            }
        }
    }
}
