//! The versions of a topic's schema, and the definition of one of them.

use std::sync::Arc;

use axum::http::StatusCode;
use folio_service::schema::Version;
use maud::{Markup, html};

use super::format::time;
use super::json::{indent, is_json};
use super::layout::Page;
use super::subject::{Subject, Tab};
use crate::admin::monitoring::run_blocking;
use crate::admin::{Admin, Failure};

#[derive(Default, serde::Deserialize)]
#[serde(default)]
pub(super) struct Selection {
    /// `None` selects the latest.
    version: Option<u64>,
}

fn definition(version: &Version) -> Result<Markup, Failure> {
    let text = version.definition.text()?;
    let lossy = String::from_utf8_lossy;

    Ok(html! {
        h2 { "Version " (version.number) }
        section #definition .card {
            @if !version.definition.properties.is_empty() {
                p.note { @for (name, value) in &version.definition.properties {
                    span.pair { bdi.muted { (lossy(name)) } "=" bdi { (lossy(value)) } } " "
                } }
            }

            @if text.is_empty() {
                p.muted.note { "This type has no definition." }
            } @else {
                pre { @if is_json(&text, false) { (indent(&text)) } @else { (text) } }
            }
        }
    })
}

fn version_table(versions: &[Arc<Version>]) -> Markup {
    html! {
        div.card { table #versions .list {
            thead { tr { @for title in ["Version", "Type", "Registered"] { th.text { (title) } } } }
            tbody {
                @for version in versions.iter().rev() {
                    @let link = format!("?version={}#definition", version.number);
                    tr {
                        th scope="row" { a href=(link) { "Version " (version.number) } }
                        td.text { (version.definition.kind) }
                        td.text { (time(version.timestamp)) }
                    }
                }
            }
        } }
    }
}

pub(super) async fn page(admin: &Admin, subject: Subject, selection: Selection) -> Result<Page, Failure> {
    let versions = admin.service.schemas.of(&subject.name).all().await?;

    run_blocking(move || {
        let selected = match selection.version {
            Some(number) => versions.iter().rfind(|version| version.number == number),
            None => versions.last(),
        };

        let content = if let Some(selected) = selected {
            html! { (version_table(&versions)) (definition(selected)?) }
        } else if let Some(number) = selection.version {
            let reason = format!("{} has no schema version {number}", subject.name);
            return Err(Failure::new(StatusCode::NOT_FOUND, reason));
        } else {
            html! { p.card.muted { "The topic has no schema." } }
        };
        Ok(subject.page(Tab::Schemas, &content))
    })
    .await?
}
