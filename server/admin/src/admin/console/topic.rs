//! The summary of a topic: its subscriptions, producers, replication and partitions.
//!
//! It renders the JSON of the admin API's statistics, because partitions may be on other brokers.

use folio_service::names::COMPACTION_SUBSCRIPTION;
use folio_service::security::Principal;
use folio_service::stats::{JsonOptions, PartitionSum};
use maud::{Markup, html};
use serde_json::Value;

use super::dialogs::subscription_buttons;
use super::format::{number, rate, size, time};
use super::layout::{Page, Tile, cell, stall, tiles, topic_link};
use super::subject::{Subject, Tab};
use crate::admin::monitoring::{fold_reports, run_blocking, stats_report};
use crate::admin::{Admin, Failure};

/// The maximum number of rows in a table, and of subscriptions.
const MAX_LISTED: usize = 200;

fn text<'a>(object: &'a Value, field: &str) -> &'a str {
    object[field].as_str().unwrap_or_default()
}

/// Returns a rate or a size. A missing or negative value counts as 0.
fn amount(object: &Value, field: &str) -> f64 {
    object[field].as_f64().unwrap_or(0.0).max(0.0)
}

fn format_count(object: &Value, field: &str) -> String {
    number(object[field].as_u64().unwrap_or(0))
}

fn items<'a>(object: &'a Value, field: &str) -> &'a [Value] {
    object[field].as_array().map_or(&[], Vec::as_slice)
}

fn entries<'a>(object: &'a Value, field: &str) -> Vec<(&'a String, &'a Value)> {
    object[field].as_object().into_iter().flatten().collect()
}

/// Formats the sum of the backlogs of a topic's subscriptions.
fn backlog(topic: &Value) -> String {
    let subscriptions = entries(topic, "subscriptions");
    let total: u64 = subscriptions.iter().filter_map(|(_, state)| state["msgBacklog"].as_u64()).sum();
    number(total)
}

fn stall_reasons(object: &Value, field: &str) -> Markup {
    html! { @for reason in items(object, field) { (stall(text(reason, "message"))) } }
}

fn omitted_notice(total: usize) -> Markup {
    html! { @if total > MAX_LISTED { p.muted.note { (number(total - MAX_LISTED)) " more are not shown." } } }
}

/// Shows a table whose first `text_columns` are aligned as text, and the others as numbers.
fn table<T>(titles: &[&str], text_columns: usize, rows: &[T], cells: impl Fn(&T) -> Markup) -> Markup {
    html! {
        div.scroll { table.list {
            thead { tr {
                @for (index, title) in titles.iter().enumerate() { th.text[index < text_columns] { (title) } }
            } }
            tbody { @for row in rows.iter().take(MAX_LISTED) { tr { (cells(row)) } } }
        } }
        (omitted_notice(rows.len()))
    }
}

/// Shows the cells that producers and consumers have in common.
fn client_cells(client: &Value, name: &str, tag: Option<&str>) -> Markup {
    html! {
        th scope="row" {
            @if name.is_empty() { "unnamed" } @else { bdi { (name) } }
            @if let Some(tag) = tag { span.tag { (tag) } }
        }
        td.text { (text(client, "address").trim_start_matches('/')) }
        td.text { bdi { (text(client, "clientVersion")) } }
        td.text data-title="Connected" { (text(client, "connectedSince")) }
    }
}

fn subscription_card(subject: &Subject, name: &str, state: &Value) -> Markup {
    let kind = text(state, "type");
    let consumers = items(state, "consumers");
    let is_shared = ["Shared", "Key_Shared"].contains(&kind);

    let titles = ["Consumer", "Address", "Client", "Connected", "Out/s", "Unacknowledged", "Permits"];
    let cells = |consumer: &Value| {
        let name = text(consumer, "consumerName");
        // Each partition has its own active consumer, so a partitioned topic marks none as standby.
        let is_standby = !subject.is_partitioned()
            && state["activeConsumerName"].as_str().is_some_and(|active| active != name);
        html! {
            (client_cells(consumer, name, is_standby.then_some("standby")))
            (cell("Out/s", rate(amount(consumer, "msgRateOut"))))
            @if is_shared { (cell("Unacknowledged", format_count(consumer, "unackedMessages"))) } @else { td {} }
            (cell("Permits", format_count(consumer, "availablePermits")))
        }
    };

    html! {
        section.card.subscription data-key=(name) {
            div.bar {
                h3 { bdi { (name) } }
                @if kind != "None" { span.tag { (kind) } }
                @if name == COMPACTION_SUBSCRIPTION { span.tag { "stands for the compacted values" } }
                @if state["durable"] == false { span.tag { "non-durable" } }
                div.buttons { (subscription_buttons(subject, name)) }
            }

            p.muted.note {
                "Backlog " b { (format_count(state, "msgBacklog")) } " (" (size(amount(state, "backlogSize"))) ")"
                " · out " b { (rate(amount(state, "msgRateOut"))) "/s" }
                " · redelivered " b { (rate(amount(state, "msgRateRedeliver"))) "/s" }
                @if is_shared { " · unacknowledged " b { (format_count(state, "unackedMessages")) } }
                " · delayed " b { (format_count(state, "msgDelayed")) }
                " · expired " b { (format_count(state, "totalMsgExpired")) }
            }

            (stall_reasons(state, "stallReasons"))
            @if !consumers.is_empty() { (table(&titles, 4, consumers, cells)) }
        }
    }
}

fn producers(topic: &Value) -> Markup {
    let cells = |producer: &Value| {
        let mode = Some(text(producer, "accessMode")).filter(|mode| *mode != "Shared");
        html! {
            (client_cells(producer, text(producer, "producerName"), mode))
            (cell("In/s", rate(amount(producer, "msgRateIn"))))
            (cell("Bytes/s", size(amount(producer, "msgThroughputIn"))))
        }
    };
    let producers = items(topic, "publishers");
    let titles = ["Producer", "Address", "Client", "Connected", "In/s", "Bytes/s"];

    html! {
        h2 { "Producers" }
        section #producers .card {
            (stall_reasons(topic, "publishStallReasons"))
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
            th scope="row" { bdi { (cluster) } (stall_reasons(remote, "stallReasons")) }
            @if remote["connected"] == true { td.good { "connected" } } @else { td.bad { "disconnected" } }
            (cell("Entries/s", rate(amount(remote, "msgRateOut"))))
            (cell("Backlog", format_count(remote, "replicationBacklog")))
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
            (cell("In/s", rate(amount(report, "msgRateIn"))))
            (cell("Out/s", rate(amount(report, "msgRateOut"))))
            (cell("Backlog", backlog(report)))
            (cell("Storage", size(amount(report, "storageSize"))))
        }
    };
    // The rows without a report are only counted.
    let padded = reports.iter().chain(std::iter::repeat(&Value::Null));
    let rows: Vec<_> = (0..subject.partitions).zip(padded).collect();

    html! {
        @if !rows.is_empty() {
            h2 { "Partitions" }
            section #partitions .card {
                (table(&["Partition", "In/s", "Out/s", "Backlog", "Storage"], 1, &rows, cells))
            }
        }
    }
}

fn last_message_tile(topic: &Value) -> Tile {
    let title = "Last message";
    let Some(time_ms @ 1..) = topic["lastPublishTimeStamp"].as_u64() else {
        return Tile::new(title, "unknown".to_owned());
    };

    let timestamp = time(time_ms);
    let mut fields = timestamp.split(['T', '.']).map(str::to_owned);
    let date = fields.next().unwrap_or_default();
    let time_of_day = fields.next().unwrap_or_default();
    Tile::new(title, time_of_day).with_detail(date)
}

fn figures(subject: &Subject, topic: &Value) -> Vec<Tile> {
    let mut figures = vec![
        Tile::traffic("Messages in", amount(topic, "msgRateIn"), amount(topic, "msgThroughputIn")),
        Tile::traffic("Messages out", amount(topic, "msgRateOut"), amount(topic, "msgThroughputOut")),
    ];

    if subject.name.is_persistent {
        figures.push(Tile::new("Backlog", backlog(topic)).with_detail(size(amount(topic, "backlogSize"))));
        figures.push(Tile::new("Storage", size(amount(topic, "storageSize"))));
        figures.push(last_message_tile(topic));
    }
    figures
}

/// The reports of a topic's partitions, or the one report of a topic without partitions.
#[derive(Default)]
struct Collected {
    sum: PartitionSum,
    /// The first [`MAX_LISTED`] reports.
    listed: Vec<Value>,
}

/// Shows the statistics of a topic.
fn summary(subject: &Subject, collected: Collected) -> Markup {
    let reports = &collected.listed;
    let sum = subject.is_partitioned().then(|| collected.sum.into_json());
    let topic = sum.as_ref().unwrap_or_else(|| &reports[0]);

    // If the list has to be cut, the stalled subscriptions come first.
    let mut subscriptions = entries(topic, "subscriptions");
    if subscriptions.len() > MAX_LISTED {
        subscriptions.sort_by_key(|(_, state)| items(state, "stallReasons").is_empty());
    }

    html! {
        div #live {
            (tiles(&figures(subject, topic)))

            h2 { "Subscriptions" }
            div {
                @for (name, state) in subscriptions.iter().take(MAX_LISTED) {
                    (subscription_card(subject, name, state))
                }
                @if subscriptions.is_empty() {
                    p.card.muted { "There are none. By default, a topic that nothing consumes keeps all its messages." }
                }
                (omitted_notice(subscriptions.len()))
            }

            (producers(topic))
            (replication(topic))
            (partitions(subject, reports))
        }
    }
}

pub(super) async fn page(admin: &Admin, subject: Subject, principal: &Principal) -> Result<Page, Failure> {
    let parts = admin.service.topics.parts(&subject.name);
    let report = stats_report(admin, principal, &subject.name, JsonOptions::default());
    let add = |collected: &mut Collected, _: &_, report| {
        collected.sum.add(&report);
        if collected.listed.len() < MAX_LISTED {
            collected.listed.push(report);
        }
    };
    let collected = fold_reports(admin, &parts, report, Collected::default(), add).await?;

    run_blocking(move || subject.page(Tab::Summary, &summary(&subject, collected))).await
}
