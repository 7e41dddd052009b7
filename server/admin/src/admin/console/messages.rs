//! The message browser.

mod query;

use std::time::SystemTime;

use folio_service::names::TopicName;
use folio_service::service::browse::{Found, MAX_PARTITIONS, Message, Payload, Places, Search, Start};
use folio_service::stats::float;
use maud::{Markup, html};

pub(super) use self::query::Query;
use self::query::{From, format_id, parse_id, parse_places, parse_time};
use super::format::{indent, is_json, number, size, time};
use super::layout::{Subject, Tab, problem};
use super::render;
use crate::admin::{Admin, Failure};

const MESSAGES_PER_PAGE: usize = 25;
/// The length at which a payload is cut in a list, and when its message is shown alone.
const MAX_LISTED_BYTES: usize = 2 << 10;
const MAX_WHOLE_BYTES: usize = 1 << 20;

/// What a page shows.
struct View {
    subject: Subject,
    subscription: Option<String>,
    query: Query,
    from: From,
}

impl View {
    /// Returns the partitions to search, and the search. The error tells the user what to change.
    fn plan(&self, mut parts: Vec<TopicName>) -> Result<(Vec<TopicName>, Search), String> {
        let (Self { subject, query, .. }, mut after) = (self, None);
        if self.from == From::Id {
            let (place, partition) = parse_id(&query.at)?;
            let own = subject.name.parent().map(|(_, index)| index).filter(|_| subject.partitions == 0);
            let index = match partition {
                Some(index) if index < subject.partitions => index,
                _ if subject.partitions > 0 => {
                    let last = subject.partitions - 1;
                    return Err(format!(
                        "The ID must be ledger:entry:partition, with a partition from 0 to {last}."
                    ));
                }
                Some(other) if own.is_some_and(|own| own != other) => {
                    return Err(format!("This ID is that of a message in partition {other}."));
                }
                _ => own.unwrap_or(0),
            };
            if subject.partitions > 0 {
                parts = vec![subject.name.partition(index)];
            }
            after = Some(Places::from([(index, place)]));
        }
        if parts.len() > MAX_PARTITIONS {
            return Err(format!(
                "A search covers at most {MAX_PARTITIONS} partitions. Open one of them, or give an ID."
            ));
        }
        let start = match (self.from, &query.resume) {
            (From::Newest, Some(places)) => Start::Before(parse_places(places)?),
            (_, Some(places)) => Start::After(parse_places(places)?),
            (From::Newest, _) => {
                Start::Since(query.since.as_deref().map_or(Ok(Places::new()), parse_places)?)
            }
            (From::Oldest | From::Id, _) => Start::After(after.unwrap_or_default()),
            (From::Time, _) => Start::Time(parse_time(&query.at, SystemTime::now())?),
            (From::Backlog, _) if self.subscription.is_some() => Start::Subscription,
            (From::Backlog, _) => return Err("Select a subscription in the summary.".to_owned()),
        };
        let (limit, max_text_bytes) =
            if query.whole { (1, MAX_WHOLE_BYTES) } else { (MESSAGES_PER_PAGE, MAX_LISTED_BYTES) };
        Ok((
            parts,
            Search {
                start,
                resume: Places::new(),
                filter: query.filter()?,
                subscription: self.subscription.clone(),
                limit,
                max_text_bytes,
            },
        ))
    }

    fn form(&self) -> Markup {
        let starts = [
            (From::Backlog, "Its position"),
            (From::Newest, "Newest"),
            (From::Oldest, "Oldest"),
            (From::Time, "A time"),
            (From::Id, "An ID"),
        ];
        let query = &self.query;
        html! {
            @if let Some(name) = &self.subscription {
                p { "As the subscription " b { bdi { (name) } } " sees them. Browsing acknowledges nothing." }
            }
            form #search {
                label { "From" select name="from" {
                    @for (from, title) in &starts[usize::from(self.subscription.is_none())..] {
                        option value=(from.parameter()) selected[*from == self.from] { (title) }
                    }
                } }
                label #at { "Time or ID" input name="at" value=(query.at) placeholder="15m, 2030-01-31 14:05 or 3:17"; }
                label { "Key" input name="key" value=(query.key) placeholder="Whole key"; }
                label { "Property" input name="property" value=(query.property) placeholder="name or name=value"; }
                label { "Text" input name="text" value=(query.text) placeholder="Part of the payload"; }
                button { "Search" }
            }
        }
    }

    fn message(&self, index: u32, message: &Message) -> Markup {
        let is_partition = self.subject.partitions > 0 || self.subject.parent.is_some();
        let id = format_id(message.place, is_partition.then_some(index), message.is_batched);
        let link = format!("?from=id&at={id}&whole=true");
        html! {
            article.card.message {
                div.bar {
                    a.id href=(link) { (id) }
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
                @if !message.properties.is_empty() {
                    p.note { @for (name, value) in &message.properties {
                        span.pair { bdi.muted { (name) } "=" bdi { (value) } } " "
                    } }
                }
                @for (title, state) in [("In the backlog of", false), ("Not in the backlog of", true)] {
                    @let names: Vec<_> = message.subscriptions.iter().filter(|each| each.1 == state).collect();
                    @if !names.is_empty() {
                        p.note {
                            span.pair.muted { (title) } " " @for (name, _) in names { b.pair { bdi { (name) } } " " }
                        }
                    }
                }
                @match &message.payload {
                    Payload::Null => p.muted.note { "The payload is null." },
                    Payload::Unreadable => p.muted.note { "The payload cannot be shown." },
                    Payload::Text(text) if text.is_empty() => p.muted.note { "The payload is empty." },
                    // A parser drops the line break that follows the tag `pre`, but not one that follows `code`.
                    Payload::Text(text) if !is_json(text, message.is_cut) => pre { code { (text) } },
                    Payload::Text(json) | Payload::Decoded(json) => pre { code { (indent(json)) } },
                    Payload::Hex(hex) => pre.muted title="Binary data in hexadecimal" { code { (hex) } },
                }
                @if message.is_cut {
                    p.muted.note { "The payload is longer. " @if !self.query.whole { a href=(link) { "Show more" } } }
                }
            }
        }
    }

    /// Returns `true` unless the user has asked for an ID, and the first message has another.
    fn has_requested(&self, found: &Found) -> bool {
        let Query { at, key, property, text, resume, .. } = &self.query;
        self.from != From::Id
            || resume.is_some()
            || [key, property, text].iter().any(|filter| !filter.is_empty())
            || found.messages.first().map(|(_, message)| message.place)
                == parse_id(at).ok().map(|(place, _)| place)
    }

    fn results(&self, found: &Found) -> Markup {
        let (query, is_backward) = (&self.query, self.from == From::Newest);
        let tail = (is_backward && query.resume.is_none()).then(|| query.with("since", &found.end));
        let rest = found.rest.as_ref().map(|places| query.with("resume", places));
        html! {
            @if !self.has_requested(found) {
                (problem("The topic retains no message with this ID. Any below were stored after it."))
            }
            div.bar {
                p #count .muted {
                    "Found " (number(found.messages.len())) " in " (number(found.scanned)) " searched, "
                    (if is_backward { "newest" } else { "oldest" }) " first."
                }
                @if tail.is_some() { button #follow type="button" aria-pressed="false" { "Follow live" } }
            }
            div #messages data-tail=[tail] .whole[query.whole] {
                @for (index, message) in &found.messages { (self.message(*index, message)) }
                @if let (Some(rest), Some(_)) = (&rest, &query.since) {
                    p.gap.muted {
                        "Messages arrive faster than they are shown. " a href=(rest) { "See those left out here" }
                    }
                }
            }
            nav {
                @match &rest {
                    Some(rest) => a rel="next" href=(rest) {
                        "Continue with " (if is_backward { "older" } else { "newer" }) " messages"
                    },
                    None => span.muted {
                        "The topic retains no " (if is_backward { "older" } else { "newer" }) " messages."
                    },
                }
            }
        }
    }
}

pub(super) async fn page(
    admin: &Admin,
    subject: Subject,
    subscription: Option<String>,
    query: Query,
) -> Result<Markup, Failure> {
    if !subject.name.is_persistent {
        return Ok(subject
            .page(Tab::Messages, &html! { p.card.muted { "A non-persistent topic stores no messages." } }));
    }
    let from = query.from.unwrap_or(if subscription.is_some() { From::Backlog } else { From::Newest });
    let view = View { subject, subscription, query, from };
    let found = match view.plan(admin.service.topics.parts(&view.subject.name)) {
        Ok((parts, search)) => Ok(admin.service.browse(&parts, search).await?),
        Err(reason) => Err(reason),
    };
    render(move || {
        let results = found.map_or_else(|reason| problem(&reason), |found| view.results(&found));
        Ok(view.subject.page(Tab::Messages, &html! { (view.form()) (results) }))
    })
    .await
}
