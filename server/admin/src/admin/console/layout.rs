//! What all pages share: the document, its security headers, and small components.

use std::sync::LazyLock;

use aws_lc_rs::digest::{SHA256, digest};
use axum::response::{IntoResponse, Response};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use folio_service::names::TopicName;
use folio_service::stats::{RATE_PERIOD, Stall};
use maud::{DOCTYPE, Markup, PreEscaped, Render, html};

use super::format::{rate, size};
use super::paths::topic_path;

const STYLE: &str = include_str!("console.css");
const SCRIPT: &str = include_str!("console.js");

/// Allows only the page's own style sheet and script, its empty icon, and requests to its own origin.
static CONTENT_SECURITY_POLICY: LazyLock<String> = LazyLock::new(|| {
    let hash = |text: &str| STANDARD.encode(digest(&SHA256, text.as_bytes()));
    let style = hash(STYLE);
    let script = hash(SCRIPT);

    format!(
        "default-src 'none'; style-src 'sha256-{style}'; script-src 'sha256-{script}'; connect-src 'self'; \
         img-src data:; form-action 'self'; base-uri 'none'; frame-ancestors 'none'; \
         require-trusted-types-for 'script'; trusted-types 'none'"
    )
});

pub(super) fn headers() -> [(&'static str, &'static str); 4] {
    [
        ("content-type", "text/html; charset=utf-8"),
        ("content-security-policy", &CONTENT_SECURITY_POLICY),
        ("cache-control", "no-store"),
        ("referrer-policy", "no-referrer"),
    ]
}

/// A whole HTML document.
pub(super) struct Page(pub(super) String);

impl IntoResponse for Page {
    fn into_response(self) -> Response {
        (headers(), self.0).into_response()
    }
}

/// Returns a whole page. The script refreshes the element of `main` that has the ID `live`.
///
/// A refresh matches elements by their `id`, `data-key`, `data-path` or `href`, and the others by their order. An
/// element that can move needs one of these if it contains a control.
pub(super) fn document(title: &str, subtitle: &Markup, main: &Markup) -> Page {
    let page = html! {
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
                div #notices {
                    p #stale .card.bad role="alert" hidden {}
                    p #done .card.good role="status" hidden {}
                }
                main { (main) }
                footer {
                    "Rates are averages over " (RATE_PERIOD.as_secs()) " seconds. "
                    "A backlog counts entries, so a batch counts once. Times are in UTC."
                }
                script type="module" { (PreEscaped(SCRIPT)) }
            }
        }
    };
    Page(page.into_string())
}

/// Shows an error. The script finds the reason of a failed request by this element's ID.
pub(super) fn problem(reason: &str) -> Markup {
    html! { p #problem .card.bad role="alert" { bdi { (reason) } } }
}

/// Shows a table's cell. A narrow window has no columns, and shows `title` before the value instead.
pub(super) fn cell(title: &str, value: impl Render) -> Markup {
    html! { td data-title=(title) { (value) } }
}

/// A prominent figure at the top of a page.
pub(super) struct Tile {
    title: &'static str,
    value: String,
    detail: String,
}

impl Tile {
    pub(super) fn new(title: &'static str, value: String) -> Self {
        Self { title, value, detail: String::new() }
    }

    /// Returns a tile of messages per second, with bytes per second as its detail.
    pub(super) fn traffic(title: &'static str, message_rate: f64, byte_rate: f64) -> Self {
        Self { title, value: format!("{}/s", rate(message_rate)), detail: format!("{}/s", size(byte_rate)) }
    }

    pub(super) fn with_detail(self, detail: String) -> Self {
        Self { detail, ..self }
    }
}

pub(super) fn tiles(tiles: &[Tile]) -> Markup {
    html! {
        dl.tiles {
            @for tile in tiles {
                div {
                    dt { (tile.title) }
                    dd.value { (tile.value) }
                    dd.muted { (tile.detail) }
                }
            }
        }
    }
}

pub(super) fn stall(message: &str) -> Markup {
    html! { p.stall { bdi { (message) } } }
}

pub(super) fn stalls(stalls: &[Stall]) -> Markup {
    html! { @for reason in stalls { (stall(&reason.message)) } }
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
