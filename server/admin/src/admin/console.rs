//! The console: pages that show the server's topics, their messages, and why something is not advancing.
//!
//! The server renders every page, and a page needs the same permission as the admin routes that report its
//! contents. The script only refreshes a page, and sends its actions to the admin API.

mod actions;
mod format;
mod json;
mod layout;
mod messages;
mod overview;
mod paths;
mod policies;
mod schemas;
mod subject;
mod topic;

use std::io::Write;
use std::sync::Arc;

use axum::Extension;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Path, Query, State};
use axum::response::{IntoResponse, Response};
use folio_service::security::Principal;
use maud::Markup;

use self::subject::Subject;
use super::monitoring::report::Reports;
use super::subscriptions::SubscriptionPath;
use super::{Access, Admin, Failure, Placement, Routes, TopicPath};

const TOPIC: &str = "/console/{domain}/{tenant}/{namespace}/{topic}";

/// A query that may be invalid. The handler reports the error, so that it is shown as a page.
type Parameters<T> = Result<Query<T>, QueryRejection>;

pub(super) fn add_routes(routes: &mut Routes) {
    let reports = Reports::default();
    routes.at("/").on(Placement::ThisProcess).get(Access::Superuser, async move |State(admin), query| {
        overview(admin, reports, query).await.unwrap_or_else(layout::failure)
    });

    // The owner serves this page, because the admin API would redirect its actions to another origin.
    routes.at(TOPIC).on(Placement::Owner).get(
        Access::Lookup,
        async |State(admin), Path(path), Extension(principal): Extension<Principal>| {
            topic_page(&admin, &path, async |subject| topic::page(&admin, subject, &principal).await).await
        },
    );

    routes.at(&format!("{TOPIC}/messages")).get(Access::Consume, async |State(admin), Path(path), query| {
        topic_page(&admin, &path, async |subject| {
            messages::page(&admin, subject, None, parameters(query)?).await
        })
        .await
    });

    routes.at(&format!("{TOPIC}/subscription/{{subscription}}/messages")).get(
        Access::Consume,
        async |State(admin), Path(path), Path(subscription): Path<SubscriptionPath>, query| {
            let name = Some(subscription.name());
            topic_page(&admin, &path, async |subject| {
                messages::page(&admin, subject, name, parameters(query)?).await
            })
            .await
        },
    );

    routes.at(&format!("{TOPIC}/policies")).on(Placement::Owner).get(
        Access::NamespaceAdmin,
        async |State(admin), Path(path), Extension(principal): Extension<Principal>| {
            topic_page(&admin, &path, async |subject| policies::page(&admin, subject, &principal).await).await
        },
    );

    routes.at(&format!("{TOPIC}/schemas")).get(Access::Lookup, async |State(admin), Path(path), query| {
        topic_page(&admin, &path, async |subject| schemas::page(&admin, subject, parameters(query)?).await)
            .await
    });
}

fn parameters<T>(query: Parameters<T>) -> Result<T, Failure> {
    query.map(|Query(parameters)| parameters).map_err(|error| Failure::new(error.status(), error))
}

/// Responds with the page that `render` makes of the topic in `path`, or with a page that shows the failure.
async fn topic_page(
    admin: &Admin,
    path: &TopicPath,
    render: impl AsyncFnOnce(Subject) -> Result<Markup, Failure>,
) -> Response {
    let page = async { render(Subject::find(admin, path.name()?).await?).await };
    match page.await {
        Ok(page) => (layout::headers(), page.into_string()).into_response(),
        Err(failure) => layout::failure(failure),
    }
}

/// Runs `render` off the network threads, because a page may list many clients or long messages.
async fn render_blocking(
    render: impl FnOnce() -> Result<Markup, Failure> + Send + 'static,
) -> Result<Markup, Failure> {
    let rendered = tokio::task::spawn_blocking(render).await;
    rendered.map_err(|error| Failure::new(axum::http::StatusCode::INTERNAL_SERVER_ERROR, error))?
}

async fn overview(
    admin: Admin,
    reports: Reports,
    query: Parameters<overview::Selection>,
) -> Result<Response, Failure> {
    let selection = parameters(query)?;
    let service = Arc::clone(&admin.service);

    let body = reports.start(admin.service, move |server, out| {
        let page = overview::page(&service, server, &selection);

        // A client that reads slowly must not delay the shutdown.
        drop(service);
        out.write_all(page.into_string().as_bytes())
    });
    Ok((layout::headers(), body.await?).into_response())
}
