//! The versions of a topic's schema, and the definition of one of them.

use axum::http::StatusCode;
use folio_service::schema::Version;
use maud::{Markup, html};

use super::format::{indent, is_json, time};
use super::layout::{Subject, Tab};
use super::render;
use crate::admin::{Admin, Failure};

#[derive(Default, serde::Deserialize)]
#[serde(default)]
pub(super) struct Selection {
    /// `None` selects the latest.
    version: Option<u64>,
}

fn definition(version: &Version) -> Result<Markup, Failure> {
    let (text, lossy) = (version.definition.text()?, String::from_utf8_lossy);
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

pub(super) async fn page(admin: &Admin, subject: Subject, selection: Selection) -> Result<Markup, Failure> {
    let versions = admin.service.schemas.of(&subject.name).all().await?;
    render(move || {
        let selected = versions.iter().rfind(|version| selection.version.is_none_or(|number| number == version.number));
        if let (Some(number), None) = (selection.version, selected) {
            return Err(Failure::new(StatusCode::NOT_FOUND, format!("{} has no schema version {number}", subject.name)));
        }
        let content = html! {
            @if let Some(selected) = selected {
                div.card { table #versions .list {
                    thead { tr { @for title in ["Version", "Type", "Registered"] { th.text { (title) } } } }
                    tbody { @for version in versions.iter().rev() {
                        tr {
                            th scope="row" {
                                a href={ "?version=" (version.number) "#definition" } { "Version " (version.number) }
                            }
                            td.text { (version.definition.kind) }
                            td.text { (time(version.timestamp)) }
                        }
                    } }
                } }
                (definition(selected)?)
            } @else {
                p.card.muted { "The topic has no schema." }
            }
        };
        Ok(subject.page(Tab::Schemas, &content))
    })
    .await
}
