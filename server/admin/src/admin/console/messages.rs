//! The message browser.

mod coverage;
mod plan;
mod query;

use folio_service::service::browse::{Found, Message, Payload};
use folio_service::stats::float;
use maud::{Markup, html};

pub(super) use self::query::Query;
use self::query::StartAt;
use super::format::{number, size, time};
use super::json::{indent, is_json};
use super::layout::{Page, problem};
use super::message_id::PrintedId;
use super::subject::{Subject, Tab};
use crate::admin::monitoring::run_blocking;
use crate::admin::{Admin, Failure};

/// What a page shows.
struct View {
    subject: Subject,
    subscription: Option<String>,
    query: Query,
    /// The query's start, or the page's default.
    start_at: StartAt,
}

impl View {
    fn is_backward(&self) -> bool {
        self.start_at == StartAt::Newest
    }

    fn form(&self) -> Markup {
        let starts = [
            (StartAt::Backlog, "Its position"),
            (StartAt::Newest, "Newest"),
            (StartAt::Oldest, "Oldest"),
            (StartAt::Time, "A time"),
            (StartAt::Id, "An ID"),
        ];
        let offered_starts = if self.subscription.is_some() { &starts[..] } else { &starts[1..] };
        let query = &self.query;
        // A message's own page starts at its ID, which the user has not asked to search from.
        let (start_at, at) =
            if query.whole { (offered_starts[0].0, "") } else { (self.start_at, &*query.at) };

        html! {
            @if let Some(name) = &self.subscription {
                p { "As the subscription " b { bdi { (name) } } " sees them. Browsing acknowledges nothing." }
            }

            // Otherwise going back would restore the next search's text above this search's results.
            form #search autocomplete="off" {
                label { "From" select name="from" {
                    @for (start, title) in offered_starts {
                        option value=(start.parameter()) selected[*start == start_at] { (title) }
                    }
                } }
                label #at {
                    "Time or ID"
                    input name="at" value=(at) placeholder="15m, 2030-01-31 14:05 or 3:17";
                }
                label {
                    "Key"
                    input name="key" value=(query.key) placeholder="Whole key";
                }
                label {
                    "Property"
                    input name="property" value=(query.property) placeholder="name or name=value";
                }
                label {
                    "Text"
                    input name="text" value=(query.text) placeholder="Part of the payload";
                }
                button { "Search" }
            }
        }
    }

    fn message_card(&self, partition: u32, message: &Message) -> Markup {
        let is_in_partition = self.subject.is_partitioned() || self.subject.parent.is_some();
        let id = PrintedId { place: message.place, partition: is_in_partition.then_some(partition) };
        let id = id.format(message.is_batched);
        let link = format!("?from=id&at={id}&whole=true");

        html! {
            article.card.message {
                div.bar {
                    a.id href=(link) { (id) }
                    (metadata(message))
                }

                @if !message.properties.is_empty() {
                    p.note {
                        @for (name, value) in &message.properties {
                            span.pair { bdi.muted { (name) } "=" bdi { (value) } } " "
                        }
                    }
                }
                @if message.has_cut_fields {
                    p.muted.note {
                        "Some keys or properties are cut. "
                        @if !self.query.whole { a href=(link) { "Show all" } }
                    }
                }
                (subscription_list("In the backlog of", message, false))
                (subscription_list("Not in the backlog of", message, true))

                (payload(message))
                @if message.is_cut {
                    p.muted.note {
                        "The payload is longer. "
                        @if !self.query.whole { a href=(link) { "Show more" } }
                    }
                }
            }
        }
    }

    /// Returns `true` if the user has asked for an ID, and the search shows that the topic has no such message.
    fn is_requested_id_missing(&self, found: &Found) -> bool {
        // With a filter, or on a later page, the first message need not be the message at the start.
        let query = &self.query;
        if self.start_at != StartAt::Id || query.resume.is_some() || query.has_filter() {
            return false;
        }

        let requested = PrintedId::parse(&query.at).ok().map(|id| id.place);
        found.messages.first().map(|(_, message)| message.place) != requested
    }

    fn results(&self, found: &Found) -> Markup {
        let query = &self.query;
        let first = if self.is_backward() { "newest" } else { "oldest" };
        let further = if self.is_backward() { "older" } else { "newer" };
        let next_link = found.rest.as_ref().map(|places| query.link_with("resume", places));

        // The script adds new messages at the top, so only the page of the newest messages can follow the topic.
        let can_follow = self.is_backward() && query.resume.is_none();
        let tail_link = can_follow.then(|| query.link_with("since", &found.end));

        html! {
            @if self.is_requested_id_missing(found) {
                (problem("The topic retains no message with this ID. Any below were stored after it."))
            }

            div.bar {
                p #count .muted {
                    "Found " (number(found.messages.len())) " in " (number(found.scanned)) " searched, "
                    (first) " first."
                }
                @if can_follow { button #follow type="button" aria-pressed="false" { "Follow live" } }
            }

            (self.omissions(found))

            div #messages data-tail=[tail_link] .whole[query.whole] {
                @for (partition, message) in &found.messages { (self.message_card(*partition, message)) }
                @if let (Some(link), Some(_)) = (&next_link, &query.since) {
                    p.gap.muted {
                        "Messages arrive faster than they are shown. " a href=(link) { "See those left out here" }
                    }
                }
            }

            nav {
                @match &next_link {
                    Some(link) => a rel="next" href=(link) { "Continue with " (further) " messages" },
                    None => span.muted { (self.end_notice(further)) },
                }
            }
        }
    }
}

/// Shows the times, keys, producer, size and notes of a message.
fn metadata(message: &Message) -> Markup {
    html! {
        span { (time(message.publish_time_ms)) }
        @if let Some(key) = &message.key { span { span.muted { "key " } bdi.key { (key) } } }
        @if let Some(key) = &message.ordering_key { span { span.muted { "ordering key " } bdi { (key) } } }
        span.muted { "by " bdi { (message.producer) } " · " (size(float(message.bytes as u64))) }

        span {
            @for note in &message.notes { span.tag { bdi { (note) } } " " }
            @if let Some(ms) = message.event_time_ms { span.tag { "event time " (time(ms)) } " " }
            @if let Some(ms) = message.deliver_at_ms { span.tag { "deliver at " (time(ms)) } }
        }
    }
}

/// Lists the subscriptions that have acknowledged `message`, or the subscriptions that have not.
fn subscription_list(title: &str, message: &Message, is_acknowledged: bool) -> Markup {
    let listed: Vec<_> =
        message.subscriptions.iter().filter(|(_, state)| *state == is_acknowledged).collect();

    html! {
        @if !listed.is_empty() {
            p.note {
                span.pair.muted { (title) } " "
                @for (name, _) in listed { b.pair { bdi { (name) } } " " }
            }
        }
    }
}

fn payload(message: &Message) -> Markup {
    html! {
        @match &message.payload {
            Payload::Null => p.muted.note { "The payload is null." },
            Payload::Unreadable => p.muted.note { "The payload cannot be shown." },
            Payload::Text(text) if text.is_empty() => p.muted.note { "The payload is empty." },
            // An HTML parser drops a line break directly after `<pre>`, but not after `<code>`.
            Payload::Text(text) if !is_json(text, message.is_cut) => pre { code { (text) } },
            Payload::Text(json) | Payload::Decoded(json) => pre { code { (indent(json)) } },
            Payload::Hex(hex) => pre.muted title="Binary data in hexadecimal" { code { (hex) } },
        }
    }
}

pub(super) async fn page(
    admin: &Admin,
    subject: Subject,
    subscription: Option<String>,
    query: Query,
) -> Result<Page, Failure> {
    if !subject.name.is_persistent {
        let content = html! { p.card.muted { "A non-persistent topic stores no messages." } };
        return Ok(subject.page(Tab::Messages, &content));
    }

    let default_start = if subscription.is_some() { StartAt::Backlog } else { StartAt::Newest };
    let view = View { start_at: query.from.unwrap_or(default_start), subject, subscription, query };

    // A mistake in the query is shown below the form, where the user can correct it.
    let found = match view.plan(admin.service.topics.parts(&view.subject.name)) {
        Ok(plan) => Ok(admin.service.browse(&plan.partitions, plan.search).await?),
        Err(reason) => Err(reason),
    };

    run_blocking(move || {
        let results = match found {
            Ok(found) => view.results(&found),
            Err(reason) => problem(&reason),
        };
        view.subject.page(Tab::Messages, &html! { (view.form()) (results) })
    })
    .await
}
