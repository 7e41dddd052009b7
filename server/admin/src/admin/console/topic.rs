//! The summary of a topic: its subscriptions, producers, replication and partitions.
//!
//! It renders the JSON of the admin API's statistics, because partitions may be on other brokers.

use folio_service::names::COMPACTION_SUBSCRIPTION;
use folio_service::security::Principal;
use folio_service::service::steps::Step;
use folio_service::stats::{JsonOptions, sum_partitions};
use maud::{Markup, html};
use serde_json::Value;

use super::actions::subscription_buttons;
use super::format::{number, rate, size, time};
use super::layout::{Subject, Tab, stall, tiles, topic_link};
use super::render;
use crate::admin::monitoring::stats_report;
use crate::admin::{Admin, Failure};

/// The maximum number of rows in a table, and of subscriptions.
const MAX_LISTED: usize = 200;

fn text<'a>(object: &'a Value, field: &str) -> &'a str {
    object[field].as_str().unwrap_or_default()
}

fn real(object: &Value, field: &str) -> f64 {
    object[field].as_f64().unwrap_or(0.0).max(0.0)
}

fn count(object: &Value, field: &str) -> String {
    number(object[field].as_u64().unwrap_or(0))
}

fn items<'a>(object: &'a Value, field: &str) -> &'a [Value] {
    object[field].as_array().map_or(&[], Vec::as_slice)
}

fn entries<'a>(object: &'a Value, field: &str) -> Vec<(&'a String, &'a Value)> {
    object[field].as_object().into_iter().flatten().collect()
}

fn backlog(topic: &Value) -> String {
    number(
        entries(topic, "subscriptions")
            .iter()
            .filter_map(|(_, each)| each["msgBacklog"].as_u64())
            .sum::<u64>(),
    )
}

fn reasons(object: &Value, field: &str) -> Markup {
    html! { @for reason in items(object, field) { (stall(text(reason, "message"))) } }
}

fn omitted(total: usize) -> Markup {
    html! { @if total > MAX_LISTED { p.muted.note { (number(total - MAX_LISTED)) " more are not shown." } } }
}

/// Shows a table whose first `texts` columns are aligned as text, and the others as numbers.
fn table<T>(titles: &[&str], texts: usize, rows: &[T], cells: impl Fn(&T) -> Markup) -> Markup {
    html! {
        div.scroll { table.list {
            thead { tr { @for (index, title) in titles.iter().enumerate() { th.text[index < texts] { (title) } } } }
            tbody { @for row in rows.iter().take(MAX_LISTED) { tr { (cells(row)) } } }
        } }
        (omitted(rows.len()))
    }
}

/// Shows the cells that producers and consumers have in common.
fn client(client: &Value, name: &str, tag: Option<&str>) -> Markup {
    html! {
        th scope="row" {
            @if name.is_empty() { "unnamed" } @else { bdi { (name) } }
            @if let Some(tag) = tag { span.tag { (tag) } }
        }
        td.text { (text(client, "address").trim_start_matches('/')) }
        td.text { bdi { (text(client, "clientVersion")) } }
        td.text { (text(client, "connectedSince")) }
    }
}

fn subscription(subject: &Subject, name: &str, state: &Value) -> Markup {
    let (kind, consumers) = (text(state, "type"), items(state, "consumers"));
    let is_shared = ["Shared", "Key_Shared"].contains(&kind);
    let titles = ["Consumer", "Address", "Client", "Connected", "Out/s", "Unacknowledged", "Permits"];
    let cells = |consumer: &Value| {
        let name = text(consumer, "consumerName");
        let is_standby = subject.partitions == 0
            && state["activeConsumerName"].as_str().is_some_and(|active| active != name);
        html! {
            (client(consumer, name, is_standby.then_some("standby")))
            td { (rate(real(consumer, "msgRateOut"))) }
            td { @if is_shared { (count(consumer, "unackedMessages")) } }
            td { (count(consumer, "availablePermits")) }
        }
    };
    html! {
        section.card.subscription {
            div.bar {
                h3 { bdi { (name) } }
                @if kind != "None" { span.tag { (kind) } }
                @if name == COMPACTION_SUBSCRIPTION { span.tag { "stands for the compacted values" } }
                @if state["durable"] == false { span.tag { "non-durable" } }
                div.buttons { (subscription_buttons(subject, name)) }
            }
            p.muted.note {
                "Backlog " b { (count(state, "msgBacklog")) } " (" (size(real(state, "backlogSize"))) ")"
                " · out " b { (rate(real(state, "msgRateOut"))) "/s" }
                " · redelivered " b { (rate(real(state, "msgRateRedeliver"))) "/s" }
                @if is_shared { " · unacknowledged " b { (count(state, "unackedMessages")) } }
                " · delayed " b { (count(state, "msgDelayed")) }
                " · expired " b { (count(state, "totalMsgExpired")) }
            }
            (reasons(state, "stallReasons"))
            @if !consumers.is_empty() { (table(&titles, 4, consumers, cells)) }
        }
    }
}

fn producers(topic: &Value) -> Markup {
    let cells = |producer: &Value| {
        let mode = Some(text(producer, "accessMode")).filter(|mode| *mode != "Shared");
        html! {
            (client(producer, text(producer, "producerName"), mode))
            td { (rate(real(producer, "msgRateIn"))) }
            td { (size(real(producer, "msgThroughputIn"))) }
        }
    };
    let (producers, titles) =
        (items(topic, "publishers"), ["Producer", "Address", "Client", "Connected", "In/s", "Bytes/s"]);
    html! {
        h2 { "Producers" }
        section #producers .card {
            (reasons(topic, "publishStallReasons"))
            @if producers.is_empty() {
                p.muted.note { "No producer is connected." }
            } @else {
                (table(&titles, 4, producers, cells))
            }
        }
    }
}

fn replication(topic: &Value) -> Markup {
    let remotes = entries(topic, "replication");
    let cells = |(cluster, remote): &(&String, &Value)| {
        html! {
            th scope="row" { bdi { (cluster) } (reasons(remote, "stallReasons")) }
            @if remote["connected"] == true { td.good { "connected" } } @else { td.bad { "disconnected" } }
            td { (rate(real(remote, "msgRateOut"))) }
            td { (count(remote, "replicationBacklog")) }
        }
    };
    html! {
        @if !remotes.is_empty() {
            h2 { "Replication" }
            section #replication .card {
                (table(&["Remote cluster", "State", "Entries/s", "Backlog"], 1, &remotes, cells))
            }
        }
    }
}

fn partitions(subject: &Subject, reports: &[Value]) -> Markup {
    let cells = |(index, report): &(u32, &Value)| {
        html! {
            th scope="row" { (topic_link(&subject.name.partition(*index), &format!("partition {index}"))) }
            td { (rate(real(report, "msgRateIn"))) }
            td { (rate(real(report, "msgRateOut"))) }
            td { (backlog(report)) }
            td { (size(real(report, "storageSize"))) }
        }
    };
    let rows: Vec<_> = (0..subject.partitions).zip(reports).collect();
    html! {
        @if !rows.is_empty() {
            h2 { "Partitions" }
            section #partitions .card {
                (table(&["Partition", "In/s", "Out/s", "Backlog", "Storage"], 1, &rows, cells))
            }
        }
    }
}

fn summary(subject: &Subject, reports: &[Value]) -> Markup {
    let sum = (subject.partitions > 0).then(|| sum_partitions(reports));
    let topic = sum.as_ref().unwrap_or_else(|| &reports[0]);
    let traffic = |title, messages, bytes| {
        (title, format!("{}/s", rate(real(topic, messages))), format!("{}/s", size(real(topic, bytes))))
    };
    let last = topic["lastPublishTimeStamp"].as_u64().filter(|ms| *ms > 0).map(time).unwrap_or_default();
    let (date, clock) = last.split_once('T').unwrap_or(("", "unknown"));
    let stored = [
        ("Backlog", backlog(topic), size(real(topic, "backlogSize"))),
        ("Storage", size(real(topic, "storageSize")), String::new()),
        ("Last message", clock.split('.').next().unwrap_or(clock).to_owned(), date.to_owned()),
    ];
    let rates = [
        traffic("Messages in", "msgRateIn", "msgThroughputIn"),
        traffic("Messages out", "msgRateOut", "msgThroughputOut"),
    ];
    let mut subscriptions = entries(topic, "subscriptions");
    if subscriptions.len() > MAX_LISTED {
        subscriptions.sort_by_key(|(_, state)| items(state, "stallReasons").is_empty());
    }
    html! {
        div #live {
            (tiles(rates.into_iter().chain(stored.into_iter().filter(|_| subject.name.is_persistent))))
            h2 { "Subscriptions" }
            div {
                @for (name, state) in subscriptions.iter().take(MAX_LISTED) { (subscription(subject, name, state)) }
                @if subscriptions.is_empty() {
                    p.card.muted { "There are none. Without a subscription, only a retention policy keeps messages." }
                }
                (omitted(subscriptions.len()))
            }
            (producers(topic))
            (replication(topic))
            (partitions(subject, reports))
        }
    }
}

pub(super) async fn page(admin: &Admin, subject: Subject, principal: &Principal) -> Result<Markup, Failure> {
    let parts = admin.service.topics.parts(&subject.name);
    let step = Step::Report(stats_report(admin, principal, &subject.name, JsonOptions::default()));
    let reports = admin.service.values_from_owners(&parts, step).await?;
    render(move || Ok(subject.page(Tab::Summary, &summary(&subject, &reports)))).await
}
