//! Deletes a subscription, the compacted values, or a topic.

use axum::Extension;
use axum::extract::{Path, Query, State};
use folio_service::names::COMPACTION_SUBSCRIPTION;
use folio_service::security::Principal;
use folio_service::service::browse::Change;
use maud::html;

use super::{AND_LATER_ONES, outcome, page};
use crate::admin::console::failures::start_links;
use crate::admin::console::format::number;
use crate::admin::console::layout::Page;
use crate::admin::console::subject::Subject;
use crate::admin::subscriptions::{self, SubscriptionPath, missing};
use crate::admin::topics::{self, Force};
use crate::admin::{Admin, Failure, TopicPath, partitions};

pub(in crate::admin::console) const RECREATION_WARNING: &str =
    "Clients that were connected can create it again when they reconnect.";

/// Describes what `change` deletes. A failure to count must not prevent the deletion of something damaged.
async fn describe_loss(admin: &Admin, subject: &Subject, change: Change) -> Result<String, Failure> {
    if !subject.name.is_persistent {
        return Ok("no stored messages".to_owned());
    }

    let effect = match (admin.service.measure(&subject.name, change.clone()).await, &change) {
        (Ok(None), Change::SkipAll(subscription)) => return Err(missing(&subject.name, subscription)),
        (Ok(effect), _) => effect.unwrap_or_default(),
        (Err(refusal), _) => return Ok(format!("an unknown number of messages ({})", refusal.message)),
    };
    let compacted = match effect.compacted_entries {
        None => "no compacted values".to_owned(),
        Some(0) => "the compacted values".to_owned(),
        // An entry can be a batch.
        Some(1) => "at least 1 compacted value".to_owned(),
        Some(entries) => format!("at least {} compacted values", number(entries)),
    };

    Ok(match change {
        Change::DeleteCompacted => compacted,
        Change::DeleteTopic if effect.compacted_entries.is_some() => {
            format!("{} and {compacted}", effect.discarded)
        }
        _ => effect.discarded.to_string(),
    })
}

/// Makes a refusal of the admin API name the dialog's checkbox, instead of its parameter.
fn name_checkbox(failure: Failure) -> Failure {
    let (status, reason) = failure.into_parts();
    Failure::new(status, reason.replace("pass `force=true`", "select Force"))
}

fn with_warning(text: String, force: &Force) -> String {
    if force.force { format!("{text} {RECREATION_WARNING}") } else { text }
}

pub(super) async fn preview_topic(State(admin): State<Admin>, subject: Subject) -> Result<Page, Failure> {
    let loss = describe_loss(&admin, &subject, Change::DeleteTopic).await?;
    Ok(outcome(&subject, &format!("This deletes {loss}, {AND_LATER_ONES}.")))
}

/// Responds with a page that takes the place of the topic's.
pub(super) async fn delete_topic(
    State(admin): State<Admin>,
    subject: Subject,
    Extension(principal): Extension<Principal>,
    path: Path<TopicPath>,
    Query(force): Query<Force>,
) -> Result<Page, Failure> {
    let loss = describe_loss(&admin, &subject, Change::DeleteTopic).await?;
    let text = with_warning(format!("Deleted {}, with {loss}.", subject.name), &force);

    let deleted = if subject.is_partitioned() {
        partitions::delete(State(admin.clone()), path, Query(force)).await
    } else {
        topics::delete(State(admin.clone()), subject.name.clone(), Query(force)).await
    };
    deleted.map_err(name_checkbox)?;

    let links = start_links(&admin, &principal, Some(&subject.name.namespace));
    Ok(page(&subject, &html! { p #outcome hidden { (text) } (links) }))
}

pub(super) async fn preview_subscription(
    State(admin): State<Admin>,
    subject: Subject,
    Path(path): Path<SubscriptionPath>,
) -> Result<Page, Failure> {
    let name = path.name();
    let text = if name == COMPACTION_SUBSCRIPTION {
        format!("This deletes {}.", describe_loss(&admin, &subject, Change::DeleteCompacted).await?)
    } else {
        let loss = describe_loss(&admin, &subject, Change::SkipAll(name)).await?;
        format!("This discards {loss}, {AND_LATER_ONES}.")
    };
    Ok(outcome(&subject, &text))
}

pub(super) async fn delete_subscription(
    State(admin): State<Admin>,
    subject: Subject,
    topic: Path<TopicPath>,
    Path(path): Path<SubscriptionPath>,
    Query(force): Query<Force>,
) -> Result<Page, Failure> {
    let name = path.name();
    let text = if name == COMPACTION_SUBSCRIPTION {
        format!("Deleted {}.", describe_loss(&admin, &subject, Change::DeleteCompacted).await?)
    } else {
        let loss = describe_loss(&admin, &subject, Change::SkipAll(name.clone())).await?;
        with_warning(format!("Deleted “{name}”, and discarded {loss}."), &force)
    };

    subscriptions::delete(State(admin), topic, Path(path), Query(force)).await.map_err(name_checkbox)?;
    Ok(outcome(&subject, &text))
}
