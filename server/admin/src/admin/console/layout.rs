//! What all pages share: the document, its security headers, and the heading of a topic's pages.

use std::sync::LazyLock;

use aws_lc_rs::digest::{SHA256, digest};
use axum::response::{IntoResponse, Response};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use folio_service::names::TopicName;
use folio_service::stats::{RATE_PERIOD, Stall};
use maud::{DOCTYPE, Markup, PreEscaped, html};

use super::actions;
use super::format::{number, topic_path};
use crate::admin::topics::existing;
use crate::admin::{Admin, Failure};

const STYLE: &str = include_str!("console.css");
const SCRIPT: &str = include_str!("console.js");

/// Allows only the page's own style sheet and script, its empty icon, and requests to its own origin.
static POLICY: LazyLock<String> = LazyLock::new(|| {
    let [style, script] = [STYLE, SCRIPT].map(|text| STANDARD.encode(digest(&SHA256, text.as_bytes())));
    format!(
        "default-src 'none'; style-src 'sha256-{style}'; script-src 'sha256-{script}'; connect-src 'self'; \
         img-src data:; form-action 'self'; base-uri 'none'; frame-ancestors 'none'; \
         require-trusted-types-for 'script'; trusted-types 'none'"
    )
});

pub(super) fn headers() -> [(&'static str, &'static str); 4] {
    [
        ("content-type", "text/html; charset=utf-8"),
        ("content-security-policy", &POLICY),
        ("cache-control", "no-store"),
        ("referrer-policy", "no-referrer"),
    ]
}

/// Returns a whole page. The script refreshes the element of `main` that has the ID `live`.
pub(super) fn document(title: &str, subtitle: &Markup, main: &Markup) -> Markup {
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { "Folio: " (title) }
                // Without an icon, browsers request `/favicon.ico`.
                link rel="icon" href="data:,";
                style { (PreEscaped(STYLE)) }
            }
            body {
                header { a.brand href="/" { "Folio" } span.muted { (subtitle) } }
                div #notices { p #stale .card.bad role="alert" hidden {} p #done .card.good role="status" hidden {} }
                main { (main) }
                footer {
                    "Rates are averages over " (RATE_PERIOD.as_secs()) " seconds. "
                    "A backlog counts entries, so a batch counts once. Times are in UTC."
                }
                script type="module" { (PreEscaped(SCRIPT)) }
            }
        }
    }
}

pub(super) fn problem(reason: &str) -> Markup {
    html! { p #problem .card.bad role="alert" { bdi { (reason) } } }
}

/// Responds with a page that has the status and the reason of `failure`.
pub(super) fn failure(failure: Failure) -> Response {
    let (status, reason) = failure.into_parts();
    let main = html! { (problem(&reason)) p { a href="/" { "Back to the overview" } } };
    (
        status,
        headers(),
        document(status.canonical_reason().unwrap_or_default(), &html! {}, &main).into_string(),
    )
        .into_response()
}

/// Shows figures, each with a title and a detail.
pub(super) fn tiles(tiles: impl IntoIterator<Item = (&'static str, String, String)>) -> Markup {
    html! {
        dl.tiles {
            @for (title, value, detail) in tiles { div { dt { (title) } dd.value { (value) } dd.muted { (detail) } } }
        }
    }
}

pub(super) fn stall(message: &str) -> Markup {
    html! { p.stall { bdi { (message) } } }
}

pub(super) fn stalls(stalls: &[Stall]) -> Markup {
    html! { @for each in stalls { (stall(&each.message)) } }
}

/// Shows `label` as a link to the page of a topic, if a browser can request that.
pub(super) fn topic_link(name: &TopicName, label: &str) -> Markup {
    html! {
        @match topic_path(name) {
            Some(path) => a href={ "/console/" (path) } { bdi { (label) } },
            None => bdi { (label) },
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Tab {
    Summary,
    Messages,
    Policies,
    Schemas,
}

/// The topic that a page is about.
pub(super) struct Subject {
    pub(super) name: TopicName,
    /// 0 if it is not partitioned.
    pub(super) partitions: u32,
    /// The partitioned topic, if this is one of its partitions.
    pub(super) parent: Option<TopicName>,
    /// The [`topic_path`].
    pub(super) path: String,
    cluster: String,
}

impl Subject {
    pub(super) async fn find(admin: &Admin, name: TopicName) -> Result<Self, Failure> {
        let partitions = existing(admin, &name).await?;
        let path = topic_path(&name).ok_or_else(|| Failure::not_found(&name))?;
        let parent =
            name.parent().filter(|_| admin.service.topics.is_partition(&name)).map(|(parent, _)| parent);
        Ok(Self { name, partitions, parent, path, cluster: admin.service.settings.cluster.clone() })
    }

    /// Returns the path of one of its pages. `rest` is empty or starts with a slash.
    pub(super) fn link(&self, rest: &str) -> String {
        format!("/console/{}{rest}", self.path)
    }

    pub(super) fn page(&self, tab: Tab, content: &Markup) -> Markup {
        let tabs = [
            (Tab::Summary, "Summary", ""),
            (Tab::Messages, "Messages", "/messages"),
            (Tab::Policies, "Policies", "/policies"),
            (Tab::Schemas, "Schemas", "/schemas"),
        ];
        let name = self.name.to_string();
        let main = html! {
            div.bar {
                h1 { bdi { (name[..name.len() - self.name.local.len()]) wbr; (self.name.local) } }
                @if self.partitions > 0 { span.tag { (number(self.partitions)) " partitions" } }
                @if let Some(parent) = &self.parent {
                    span.muted { "partition of " (topic_link(parent, &parent.local)) }
                }
                div.buttons { (actions::topic_buttons(self, tab)) }
            }
            nav.tabs {
                @for (each, title, rest) in tabs {
                    a href=(self.link(rest)) aria-current=[(each == tab).then_some("page")] { (title) }
                }
            }
            (content)
            (actions::dialogs(self, tab))
        };
        document(&name, &html! { "cluster " bdi { (self.cluster) } }, &main)
    }
}
