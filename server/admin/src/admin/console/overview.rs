//! The first page: the server's totals and their history, replication, and the topics.

mod chart;
mod groups;
mod memory;
mod selection;
mod table;

use std::collections::BTreeMap;

use folio_broker::{RemoteState, RemoteStatus};
use folio_service::service::Service;
use folio_service::stats::{Membership, ServerSnapshot, TopicSnapshot, Traffic, float};
use maud::{Markup, html};

use self::groups::Group;
pub(super) use self::selection::Selection;
use super::format::{number, size};
use super::layout::{Page, Tile, cell, document, tiles};

const MAX_ERRORS: usize = 10;

/// Shows the totals of all topics, and the server's errors.
fn summary(server: &ServerSnapshot, groups: &[Group<'_>]) -> Markup {
    let mut inbound = Traffic::default();
    let mut outbound = Traffic::default();
    for topic in &server.topics {
        inbound += topic.inbound;
        outbound += topic.outbound;
    }

    let total = |value: fn(&TopicSnapshot) -> u64| server.topics.iter().map(value).sum::<u64>();
    let open_topics = groups.iter().filter(|group| group.is_open()).count();
    let omitted = server.omitted;
    let backlog = omitted.backlog + total(TopicSnapshot::backlog);
    let backlog_bytes = omitted.backlog_bytes + total(|topic| topic.backlog_bytes);
    let stored_bytes =
        omitted.storage_bytes + total(|topic| if topic.name.is_persistent { topic.storage_bytes } else { 0 });
    let unconsumed_bytes = omitted.unconsumed_bytes + total(|topic| topic.unconsumed_bytes);
    let consumers = total(|topic| topic.consumers() as u64);
    let subscriptions = groups.iter().map(Group::subscriptions).sum::<usize>();

    let figures = [
        Tile::new(if omitted.topics > 0 { "Listed topics" } else { "Topics" }, number(groups.len()))
            .with_detail(format!("{} open", number(open_topics))),
        Tile::traffic("Messages in", inbound.message_rate, inbound.byte_rate),
        Tile::traffic("Messages out", outbound.message_rate, outbound.byte_rate),
        Tile::new("Backlog", number(backlog)).with_detail(size(float(backlog_bytes))),
        Tile::new("Storage", size(float(stored_bytes)))
            .with_detail(format!("without a subscription: {}", size(float(unconsumed_bytes)))),
        Tile::new("Producers", number(total(|topic| topic.producers.len() as u64))),
        Tile::new("Consumers", number(consumers))
            .with_detail(format!("subscriptions: {}", number(subscriptions))),
    ];

    html! {
        @if let Some(cause) = &server.write_refusal {
            p.card.bad role="alert" { "This server cannot store messages: " bdi { (cause) } }
        }
        (tiles(&figures))
        @if omitted.topics > 0 {
            p.card {
                "Another " (number(omitted.topics)) " closed topics and partitions are not listed or searched. "
                "They count only towards the total backlog and storage."
            }
        }
        @for error in server.errors.iter().take(MAX_ERRORS) { p.card.bad role="alert" { bdi { (error) } } }
        @if server.errors.len() > MAX_ERRORS {
            p.card.bad { "Errors not shown: " (number(server.errors.len() - MAX_ERRORS)) }
        }
    }
}

fn membership(server: &ServerSnapshot) -> Markup {
    html! {
        @match server.membership {
            Some(Membership { is_member: true, live_brokers }) => p.card {
                "Live brokers: " (number(live_brokers)) ". This page shows only the topics that are open on this one."
            },
            Some(_) => p.card.bad role="alert" {
                "This broker is not a member of its cluster, and serves no topics until it has a lease in etcd."
            },
            None => {},
        }
    }
}

/// Shows the replication to one cluster. `remotes` has its state in each replicated topic.
fn cluster_row(cluster: &str, remotes: &[&RemoteStatus]) -> Markup {
    let total = |value: fn(&RemoteStatus) -> u64| remotes.iter().copied().map(value).sum::<u64>();
    let disconnected: Vec<_> =
        remotes.iter().filter(|remote| remote.state != RemoteState::Connected).collect();
    let first_error = disconnected.iter().find_map(|remote| remote.last_error.as_ref());

    html! {
        tr {
            th scope="row" { bdi { (cluster) } }
            td.good[disconnected.is_empty()].bad[!disconnected.is_empty()] data-title="Connected topics" {
                (number(remotes.len() - disconnected.len())) " of " (number(remotes.len()))
            }
            (cell("Entries/s", number(total(|remote| remote.entries_per_second))))
            (cell("Backlog", number(total(|remote| remote.backlog))))
            (cell("Backlog size", size(float(total(|remote| remote.backlog_bytes)))))
            td.text.bad { @if let Some(error) = first_error { bdi { (error) } } }
        }
    }
}

fn replication(server: &ServerSnapshot) -> Markup {
    let mut clusters: BTreeMap<&str, Vec<&RemoteStatus>> = BTreeMap::new();
    for remote in server.topics.iter().flat_map(|topic| &topic.remotes) {
        clusters.entry(&remote.name).or_default().push(remote);
    }

    html! {
        @if !clusters.is_empty() {
            h2 { "Replication" }
            div.card { table.remotes {
                thead { tr {
                    @for title in ["Remote cluster", "Connected topics", "Entries/s", "Backlog", "Backlog size"] {
                        th { (title) }
                    }
                    th.text { "Error" }
                } }
                tbody { @for (cluster, remotes) in &clusters { (cluster_row(cluster, remotes)) } }
            } }
        }
    }
}

pub(super) fn page(service: &Service, server: &ServerSnapshot, selection: &Selection) -> Page {
    let groups = groups::group_topics(server, &service.topics);

    let main = html! {
        div #live {
            // Even an empty section has a `div`, so that a refresh matches the later ones.
            div { (membership(server)) }
            div { (summary(server, &groups)) }
            (chart::charts(&service.stats.history.samples()))
            div { (replication(server)) }
            div { (table::topics(groups, selection, server.membership.is_some())) }
            div { @if let Some(report) = &server.memory { (memory::section(report)) } }
        }
    };

    let subtitle = html! { "cluster " bdi { (server.cluster) } " · version " (env!("CARGO_PKG_VERSION")) };
    document(&server.cluster, &subtitle, &main)
}
