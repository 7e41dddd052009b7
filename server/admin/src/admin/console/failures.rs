//! Shows a failed request of a person as a page, with links that this person may follow.

use std::sync::{Arc, OnceLock};

use axum::extract::{Request, State};
use axum::http::{StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use folio_service::catalog::Kind;
use folio_service::names::TopicName;
use folio_service::security::{Principal, Resource};
use maud::{Markup, html};

use super::layout::{document, problem, topic_link};
use super::paths::{namespace_path, topic_path};
use crate::admin::failure::Reason;
use crate::admin::placement::topic_in;
use crate::admin::topics::existing;
use crate::admin::{Access, Admin, origin};

const MAX_LINKED_NAMESPACES: usize = 20;

/// The extension of a request in which the guard records who has sent it, even if it then refuses the request.
#[derive(Clone, Default)]
pub(in crate::admin) struct Visitor(Arc<OnceLock<Principal>>);

impl Visitor {
    pub(in crate::admin) fn set(&self, principal: &Principal) {
        self.0.get_or_init(|| principal.clone());
    }
}

fn may_look_up(admin: &Admin, principal: &Principal, resource: &Resource) -> bool {
    admin.service.security.authorize(&admin.service.catalog, principal, Access::Lookup, resource).is_ok()
}

/// Links to the overview, or else to the namespaces that `principal` may list, starting with `current`.
pub(super) fn start_links(admin: &Admin, principal: &Principal, current: Option<&str>) -> Markup {
    if admin.service.security.is_superuser(principal) {
        return html! { p { a href="/" { "Back to the overview" } } };
    }

    let known = admin.service.catalog.names(Kind::Namespace, "");
    let others = known.iter().map(String::as_str).filter(|namespace| Some(*namespace) != current);
    let allowed = current
        .into_iter()
        .chain(others)
        .filter(|namespace| may_look_up(admin, principal, &Resource::Scope((*namespace).to_owned())));

    html! {
        @for namespace in allowed.take(MAX_LINKED_NAMESPACES) {
            @if let Some(path) = namespace_path(namespace) {
                p { a href={ "/console/namespaces/" (path) } { "The topics of " bdi { (namespace) } } }
            }
        }
    }
}

/// Returns `true` if `principal` can open the summary of `topic`, and `failed_path` is another page.
async fn has_summary(admin: &Admin, principal: &Principal, topic: &TopicName, failed_path: &str) -> bool {
    let resource = Resource::of_topic(topic, admin.service.topics.is_partition(topic));
    topic_path(topic).is_some_and(|path| format!("/console/{path}") != failed_path)
        && may_look_up(admin, principal, &resource)
        && existing(admin, topic).await.is_ok()
}

async fn links(admin: &Admin, principal: &Principal, path: &str, status: StatusCode) -> Markup {
    let topic = topic_in(path);

    // After a failure of the server, looking for the topic could take as long again.
    let summary = match &topic {
        Some(topic) if status.is_client_error() && has_summary(admin, principal, topic, path).await => {
            Some(topic)
        }
        _ => None,
    };

    html! {
        @if let Some(topic) = summary { p { (topic_link(topic, &format!("The summary of {topic}"))) } }
        (start_links(admin, principal, topic.as_ref().map(|topic| topic.namespace.as_str())))
    }
}

/// Replaces the JSON of a failure with a page, if the request is for the console or a browser will show it.
pub(in crate::admin) async fn show_failure(
    State(admin): State<Admin>,
    mut request: Request,
    next: Next,
) -> Response {
    if !origin::is_console_path(request.uri().path()) && !origin::is_navigation(request.headers()) {
        return next.run(request).await;
    }

    let uri = request.uri().clone();
    let visitor = Visitor::default();
    request.extensions_mut().insert(visitor.clone());

    let mut response = next.run(request).await;
    let Some(Reason(reason)) = response.extensions_mut().remove() else { return response };
    let status = response.status();

    let links = match visitor.0.get() {
        Some(principal) => links(&admin, principal, uri.path(), status).await,
        None if status == StatusCode::UNAUTHORIZED => {
            html! { p { a href="/" { "Sign in" } ", with a token as the password." } }
        }
        None => html! {},
    };
    let main = html! { (problem(&reason)) (links) };
    let page = document(status.canonical_reason().unwrap_or_default(), &html! {}, &main);

    // The other headers stay, such as the one that makes a browser ask for a password.
    let mut headers = std::mem::take(response.headers_mut());
    headers.remove(header::CONTENT_TYPE);
    headers.remove(header::CONTENT_LENGTH);
    (status, headers, page).into_response()
}
