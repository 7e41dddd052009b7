//! The routes behind the dialogs. A `GET` says what an action would do, and the action says what it has done.
//!
//! Both take the dialog's fields as their query, and respond with a page whose element `outcome` has the text. They
//! need the permissions of the admin routes that do the same.

mod deletion;
mod reset;
mod skip;

use axum::extract::State;
use axum::http::StatusCode;
use folio_service::service::browse::{Change, Effect};
use maud::{Markup, html};

pub(super) use self::deletion::RECREATION_WARNING;
use super::TOPIC;
use super::layout::{Page, document};
use super::subject::Subject;
use crate::admin::subscriptions::missing;
use crate::admin::topics::require_persistent;
use crate::admin::{Access, Admin, Failure, Placement, Routes};

/// Completes the preview of an action that takes all messages.
const AND_LATER_ONES: &str = "and any that arrive before you confirm";

pub(super) fn add_routes(routes: &mut Routes) {
    let subscription = format!("{TOPIC}/subscription/{{subscription}}");

    // The script sends the message itself to the REST producer.
    routes.at(&format!("{TOPIC}/publish")).get(Access::Produce, preview_publish);
    routes
        .at(&format!("{TOPIC}/deletion"))
        .on(Placement::Owner)
        .get(Access::NamespaceAdmin, deletion::preview_topic)
        .delete(Access::NamespaceAdmin, deletion::delete_topic);
    routes
        .at(&format!("{subscription}/deletion"))
        .on(Placement::Owner)
        .get(Access::Consume, deletion::preview_subscription)
        .delete(Access::Consume, deletion::delete_subscription);
    routes
        .at(&format!("{subscription}/skip"))
        .on(Placement::Owner)
        .get(Access::Consume, skip::preview)
        .post(Access::Consume, skip::perform);
    routes
        .at(&format!("{subscription}/reset"))
        .on(Placement::Owner)
        .get(Access::Consume, reset::preview)
        .post(Access::Consume, reset::perform);
}

fn page(subject: &Subject, main: &Markup) -> Page {
    document(&subject.name.to_string(), &html! {}, main)
}

fn outcome(subject: &Subject, text: &str) -> Page {
    page(subject, &html! { p #outcome .card { (text) } })
}

fn invalid(reason: impl std::fmt::Display) -> Failure {
    Failure::new(StatusCode::BAD_REQUEST, reason)
}

/// Measures a `change` that moves `subscription`. Fails if that does not exist.
async fn measure_move(
    admin: &Admin,
    subject: &Subject,
    subscription: &str,
    change: Change,
) -> Result<Effect, Failure> {
    require_persistent(admin, &subject.name).await?;
    admin.service.measure(&subject.name, change).await?.ok_or_else(|| missing(&subject.name, subscription))
}

/// Returns a sentence to append if the count of `effect` may leave out compacted values.
fn compaction_remark(effect: &Effect) -> &'static str {
    match effect.compacted_entries {
        Some(_) => " Compacted values that the log no longer retains are not counted.",
        None => "",
    }
}

/// Says why a message would have to wait, if it would.
async fn preview_publish(State(admin): State<Admin>, subject: Subject) -> Page {
    let parts = admin.service.topics.parts(&subject.name);
    outcome(&subject, &admin.service.why_producers_wait(&parts).await.unwrap_or_default())
}
