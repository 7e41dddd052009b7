//! Renders a snapshot as the status page, which needs no script and no other resource.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::ops::Range;
use std::time::SystemTime;

use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use folio_broker::ledger::LedgerState;
use folio_broker::{RemoteState, RemoteStatus};
use maud::{DOCTYPE, Markup, PreEscaped, html};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use super::RATE_PERIOD;
use super::clients::type_name;
use super::snapshot::{Membership, ServerSnapshot, SubscriptionSnapshot, TopicSnapshot};
use super::traffic::{Traffic, float};

const STYLE: &str = include_str!("page.css");
const TOPICS_PER_PAGE: usize = 50;
/// The maximum number of subscriptions shown for a topic, of consumers for a subscription, and of errors.
const MAX_LISTED: usize = 10;
/// Replaces [`MAX_LISTED`] if the filter matches only one topic.
const MAX_LISTED_ALONE: usize = 200;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
enum Order {
    Name,
    In,
    Out,
    #[default]
    Backlog,
    Storage,
}

impl Order {
    fn parameter(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    /// Returns the value by which `topic` is sorted, largest first. The bits of a rate sort like the rate.
    fn weight(self, topic: &TopicSnapshot) -> u64 {
        match self {
            Self::Name => 0,
            Self::In => topic.inbound.message_rate.to_bits(),
            Self::Out => topic.outbound.message_rate.to_bits(),
            Self::Backlog => topic.backlog(),
            Self::Storage => topic.storage_bytes,
        }
    }
}

/// The query parameters of the status page.
#[derive(Default, serde::Deserialize)]
#[serde(default)]
pub(crate) struct PageQuery {
    /// Text that a topic's full name must contain, ignoring case. A full name selects only that topic.
    filter: String,
    sort: Order,
    page: usize,
}

fn link(filter: &str, sort: Order, page: usize) -> String {
    format!("?filter={}&sort={}&page={page}", utf8_percent_encode(filter, NON_ALPHANUMERIC), sort.parameter())
}

/// Returns a policy that allows only the page's own style sheet, its empty icon and its form.
pub(crate) fn content_security_policy() -> String {
    let hash = STANDARD.encode(digest(&SHA256, STYLE.as_bytes()));
    let others = "img-src data:; form-action 'self'; base-uri 'none'; frame-ancestors 'none'";
    format!("default-src 'none'; style-src 'sha256-{hash}'; {others}")
}

/// Formats an integer with thousands separators.
fn number(value: impl Display + Copy) -> String {
    let mut text = value.to_string();
    for index in (1..text.len()).rev().skip(2).step_by(3) {
        text.insert(index, ',');
    }
    text
}

fn rate(value: f64) -> String {
    if value > 0.0 && value < 10.0 { format!("{value:.1}") } else { number(value.round()) }
}

fn size(bytes: f64) -> String {
    let (mut value, mut unit) = (bytes, "B");
    for larger in ["KiB", "MiB", "GiB", "TiB"] {
        if value >= 1024.0 {
            (value, unit) = (value / 1024.0, larger);
        }
    }
    format!("{value:.*} {unit}", usize::from(unit != "B"))
}

fn summary(server: &ServerSnapshot) -> Markup {
    let total = |value: fn(&TopicSnapshot) -> u64| server.topics.iter().map(value).sum::<u64>();
    let (mut inbound, mut outbound) = (Traffic::default(), Traffic::default());
    for topic in &server.topics {
        inbound += topic.inbound;
        outbound += topic.outbound;
    }
    let stored = total(|topic| if topic.name.is_persistent { topic.storage_bytes } else { 0 });
    let subscriptions = number(total(|topic| topic.subscriptions.len() as u64));
    let tiles = [
        (
            "Topics",
            number(server.topics.len()),
            format!("{} open", number(total(|topic| topic.ledger.is_some().into()))),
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
        dl { @for (title, value, detail) in tiles { div { dt { (title) } dd.value { (value) } dd.muted { (detail) } } } }
        @for error in server.errors.iter().take(MAX_LISTED) { p.card.bad role="alert" { bdi { (error) } } }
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

fn omitted(total: usize, shown: usize, what: &str) -> Markup {
    html! { @if total > shown { tr.more { th.muted colspan="8" { (what) " not shown: " (number(total - shown)) } } } }
}

fn subscription_rows(name: &str, subscription: &SubscriptionSnapshot, max: usize) -> Markup {
    html! {
        tr.subscription {
            th scope="row" {
                bdi { (name) }
                span.tag { (subscription.kind.map_or("subscription", type_name)) }
                @if !subscription.is_durable { span.tag { "non-durable" } }
            }
            td {}
            td { (rate(subscription.traffic.message_rate)) }
            td { (number(subscription.backlog)) }
            td { (size(float(subscription.backlog_bytes))) }
            td {} td {}
            td { (number(subscription.consumers.len())) }
        }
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
                    @if subscription.is_shared() { (number(consumer.unacked)) " unacknowledged, " }
                    (number(consumer.permits.max(0))) " permits"
                }
            }
        }
        (omitted(subscription.consumers.len(), max, "Consumers"))
    }
}

fn topic_rows(name: &str, topic: &TopicSnapshot, max: usize) -> Markup {
    let mut subscriptions: Vec<_> = topic.subscriptions.iter().collect();
    subscriptions.sort_by_key(|(_, subscription)| Reverse(subscription.backlog));
    html! {
        tbody {
            tr.topic {
                th scope="row" {
                    a href=(link(name, Order::default(), 1)) { bdi { (name) } }
                    @match topic.ledger.map(|ledger| ledger.state) {
                        None => span.tag { "not open" },
                        Some(LedgerState::Terminated) => span.tag { "terminated" },
                        Some(LedgerState::WriteFailed) => span.tag.bad { "writes failing" },
                        Some(_) => {},
                    }
                }
                td { (rate(topic.inbound.message_rate)) }
                td { (rate(topic.outbound.message_rate)) }
                td { (number(topic.backlog())) }
                td { (size(float(topic.backlog_bytes))) }
                td { @if topic.name.is_persistent { (size(float(topic.storage_bytes))) } }
                td { (number(topic.producers.len())) }
                td { (number(topic.consumers())) }
            }
            @for remote in &topic.remotes {
                @let is_connected = remote.state == RemoteState::Connected;
                tr.subscription {
                    th scope="row" {
                        span.muted { "to cluster " } bdi { (remote.name) }
                        span.tag.good[is_connected].bad[!is_connected] { (format!("{:?}", remote.state).to_lowercase()) }
                    }
                    td {}
                    td { (number(remote.entries_per_second)) }
                    td { (number(remote.backlog)) }
                    td { (size(float(remote.backlog_bytes))) }
                    td colspan="3" {}
                }
            }
            @for (name, subscription) in subscriptions.iter().take(max) { (subscription_rows(name, subscription, max)) }
            (omitted(subscriptions.len(), max, "Subscriptions"))
        }
    }
}

/// Returns the items that would be in `range` if all were sorted by key, in that order. Takes linear time.
fn sorted_range<K: Ord, V>(items: &mut [(K, V)], range: Range<usize>) -> &[(K, V)] {
    let by_key = |one: &(K, V), other: &(K, V)| one.0.cmp(&other.0);
    let (start, end) = (range.start.min(items.len()), range.end.min(items.len()));
    for (length, rank) in [(items.len(), end), (end, start)] {
        if rank < length {
            items[..length].select_nth_unstable_by(rank, by_key);
        }
    }
    items[start..end].sort_unstable_by(by_key);
    &items[start..end]
}

fn topics(server: &ServerSnapshot, query: &PageQuery) -> Markup {
    let mut topics: Vec<_> = server.topics.iter().map(|topic| (topic.name.to_string(), topic)).collect();
    let (is_exact, filter) =
        (topics.iter().any(|(name, _)| *name == query.filter), query.filter.to_lowercase());
    topics.retain(
        |(name, _)| if is_exact { *name == query.filter } else { name.to_lowercase().contains(&filter) },
    );
    let pages = topics.len().div_ceil(TOPICS_PER_PAGE).max(1);
    let (page, max) =
        (query.page.clamp(1, pages), if topics.len() == 1 { MAX_LISTED_ALONE } else { MAX_LISTED });
    // Only the topics of this page are sorted.
    let mut ranked: Vec<_> =
        topics.iter().map(|(name, topic)| ((Reverse(query.sort.weight(topic)), name), *topic)).collect();
    let shown = sorted_range(&mut ranked, (page - 1) * TOPICS_PER_PAGE..page * TOPICS_PER_PAGE);
    let heading = |title: &str, order: Order| {
        let direction = if order == Order::Name { "ascending" } else { "descending" };
        html! { th aria-sort=[(order == query.sort).then_some(direction)] { a href=(link(&query.filter, order, 1)) { (title) } } }
    };
    html! {
        div.bar {
            h2 { "Topics" }
            @if !query.filter.is_empty() { a href=(link("", query.sort, 1)) { "Show all" } }
            form {
                input type="search" name="filter" value=(query.filter) placeholder="Topic name" aria-label="Topic name";
                input type="hidden" name="sort" value=(query.sort.parameter());
                " " button { "Filter" }
            }
        }
        @if server.topics.is_empty() && server.membership.is_some() {
            p.card.muted { "No topic is open on this broker." }
        } @else if server.topics.is_empty() {
            p.card.muted { "There are no topics yet. A topic is created when a client first uses it." }
        } @else if topics.is_empty() {
            p.card.muted { "No topic name contains “" bdi { (query.filter) } "”." }
        } @else {
            div.card { table.topics {
                thead { tr {
                    (heading("Topic, subscriptions and consumers", Order::Name))
                    (heading("In/s", Order::In)) (heading("Out/s", Order::Out)) (heading("Backlog", Order::Backlog))
                    th { "Backlog size" } (heading("Storage", Order::Storage)) th { "Producers" } th { "Consumers" }
                } }
                @for ((_, name), topic) in shown { (topic_rows(name, topic, max)) }
            } }
        }
        @if pages > 1 {
            nav {
                @if page > 1 { a rel="prev" href=(link(&query.filter, query.sort, page - 1)) { "Previous" } }
                span.muted { "Page " (number(page)) " of " (number(pages)) }
                @if page < pages { a rel="next" href=(link(&query.filter, query.sort, page + 1)) { "Next" } }
            }
        }
    }
}

pub(crate) fn status_page(server: &ServerSnapshot, query: &PageQuery) -> String {
    let page = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { "Folio: " (server.cluster) }
                // Without an icon, browsers request `/favicon.ico`.
                link rel="icon" href="data:,";
                style { (PreEscaped(STYLE)) }
            }
            body {
                header {
                    h1 { "Folio" }
                    span.muted { "cluster " bdi { (server.cluster) } " · version " (env!("CARGO_PKG_VERSION")) }
                    span.muted { (humantime::format_rfc3339_seconds(SystemTime::now().max(SystemTime::UNIX_EPOCH))) }
                }
                main { (membership(server)) (summary(server)) (replication(server)) (topics(server, query)) }
                footer {
                    "Rates are averages over " (RATE_PERIOD.as_secs()) " seconds. "
                    "A backlog counts entries, so a batch counts once. Reload the page to update it."
                }
            }
        }
    };
    page.into_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sorted_range_equals_that_of_a_full_sort() {
        for (start, end) in [(0, 0), (0, 50), (50, 100), (100, 150), (150, 200)] {
            let mut items: Vec<_> = (0..127).map(|index| (index * 31 % 127, ())).collect();
            let keys = sorted_range(&mut items, start..end).iter().map(|(key, ())| *key);
            assert!(keys.eq(start..end.min(127)), "{start}..{end}");
        }
    }

    #[test]
    fn numbers_rates_and_sizes_are_formatted() {
        assert_eq!(
            [0, 999, 1_000, 123_456, 1_234_567].map(number),
            ["0", "999", "1,000", "123,456", "1,234,567"]
        );
        assert_eq!([0.0, 0.2, 9.94, 1_234.6].map(rate), ["0", "0.2", "9.9", "1,235"]);
        assert_eq!(
            [0.0, 1_023.0, 1_536.0, 5_368_709_120.0].map(size),
            ["0 B", "1023 B", "1.5 KiB", "5.0 GiB"]
        );
    }
}
