//! The first page: the server's totals and their history, replication, and the topics.

mod chart;
mod groups;
mod table;

use std::collections::BTreeMap;

use folio_broker::{RemoteState, RemoteStatus};
use folio_service::service::Service;
use folio_service::stats::{Membership, ServerSnapshot, TopicSnapshot, Traffic, float};
use maud::{Markup, html};

use self::groups::Group;
pub(super) use self::groups::Selection;
use super::format::{number, rate, size};
use super::layout::{document, tiles};

const MAX_ERRORS: usize = 10;

fn summary(server: &ServerSnapshot, groups: &[Group<'_>]) -> Markup {
    let total = |value: fn(&TopicSnapshot) -> u64| server.topics.iter().map(value).sum::<u64>();
    let (mut inbound, mut outbound) = (Traffic::default(), Traffic::default());
    for topic in &server.topics {
        inbound += topic.inbound;
        outbound += topic.outbound;
    }
    let stored = total(|topic| if topic.name.is_persistent { topic.storage_bytes } else { 0 });
    let subscriptions = number(total(|topic| topic.subscriptions.len() as u64));
    let figures = [
        (
            "Topics",
            number(groups.len()),
            format!("{} open", number(groups.iter().filter(|group| group.is_open()).count())),
        ),
        (
            "Messages in",
            format!("{}/s", rate(inbound.message_rate)),
            format!("{}/s", size(inbound.byte_rate)),
        ),
        (
            "Messages out",
            format!("{}/s", rate(outbound.message_rate)),
            format!("{}/s", size(outbound.byte_rate)),
        ),
        ("Backlog", number(total(TopicSnapshot::backlog)), size(float(total(|topic| topic.backlog_bytes)))),
        ("Storage", size(float(stored)), String::new()),
        ("Producers", number(total(|topic| topic.producers.len() as u64)), String::new()),
        (
            "Consumers",
            number(total(|topic| topic.consumers() as u64)),
            format!("subscriptions: {subscriptions}"),
        ),
    ];
    html! {
        (tiles(figures))
        @for error in server.errors.iter().take(MAX_ERRORS) { p.card.bad role="alert" { bdi { (error) } } }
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

fn replication(server: &ServerSnapshot) -> Markup {
    let mut clusters: BTreeMap<&str, Vec<&RemoteStatus>> = BTreeMap::new();
    for remote in server.topics.iter().flat_map(|topic| &topic.remotes) {
        clusters.entry(&remote.name).or_default().push(remote);
    }
    let row = |cluster: &str, remotes: &[&RemoteStatus]| {
        let total = |value: fn(&RemoteStatus) -> u64| remotes.iter().copied().map(value).sum::<u64>();
        let down: Vec<_> = remotes.iter().filter(|remote| remote.state != RemoteState::Connected).collect();
        html! {
            tr {
                th scope="row" { bdi { (cluster) } }
                td.good[down.is_empty()].bad[!down.is_empty()] {
                    (number(remotes.len() - down.len())) " of " (number(remotes.len()))
                }
                td { (number(total(|remote| remote.entries_per_second))) }
                td { (number(total(|remote| remote.backlog))) }
                td { (size(float(total(|remote| remote.backlog_bytes)))) }
                td.text.bad {
                    @if let Some(error) = down.iter().find_map(|remote| remote.last_error.as_ref()) { bdi { (error) } }
                }
            }
        }
    };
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
                tbody { @for (cluster, remotes) in &clusters { (row(cluster, remotes)) } }
            } }
        }
    }
}

pub(super) fn page(service: &Service, server: &ServerSnapshot, selection: &Selection) -> Markup {
    service.stats.history.correct(server);
    let groups = groups::of(server, &service.topics);
    let main = html! {
        div #live {
            // Each part keeps its place, so that a refresh does not replace the form below them.
            div { (membership(server)) }
            div { (summary(server, &groups)) }
            (chart::charts(&service.stats.history.samples()))
            div { (replication(server)) }
            (table::topics(groups, selection, server.membership.is_some()))
        }
    };
    let subtitle = html! { "cluster " bdi { (server.cluster) } " · version " (env!("CARGO_PKG_VERSION")) };
    document(&server.cluster, &subtitle, &main)
}
