//! The console: pages that show the server's topics, their messages, and why something is not advancing.
//!
//! The server renders every page, and a page needs the same permission as the admin routes that report its
//! contents. The script only refreshes a page, and sends the forms of its dialogs.

mod actions;
mod dialogs;
mod failures;
mod format;
mod json;
mod layout;
mod message_id;
mod messages;
mod namespace;
mod overview;
mod paths;
mod policies;
mod schemas;
mod subject;
mod time;
mod topic;

use std::io::Write;
use std::sync::Arc;

use axum::Extension;
use axum::extract::{Path, Query, State};
use axum::response::{IntoResponse, Redirect, Response};
use folio_service::security::Principal;

pub(super) use self::failures::{Visitor, show_failure};
use self::subject::Subject;
use super::monitoring::report::Reports;
use super::subscriptions::SubscriptionPath;
use super::{Access, Admin, Failure, Placement, Routes};

const TOPIC: &str = "/console/{domain}/{tenant}/{namespace}/{topic}";

pub(super) fn add_routes(routes: &mut Routes) {
    let reports = Reports::default();
    routes
        .at("/")
        .on(Placement::ThisProcess)
        .get(Access::Superuser, move |State(admin), Query(selection)| overview(admin, reports, selection));
    routes.at("/console").on(Placement::ThisProcess).get(Access::Superuser, async || Redirect::to("/"));
    routes.at("/console/namespaces/{tenant}/{namespace}").get(Access::Lookup, namespace::page);

    // The owner serves this page, because it would redirect the page's actions to another origin.
    routes.at(TOPIC).on(Placement::Owner).get(
        Access::Lookup,
        async |State(admin), subject: Subject, Extension(principal): Extension<Principal>| {
            topic::page(&admin, subject, &principal).await
        },
    );

    routes.at(&format!("{TOPIC}/messages")).get(
        Access::Consume,
        async |State(admin), subject: Subject, Query(query)| {
            messages::page(&admin, subject, None, query).await
        },
    );

    routes.at(&format!("{TOPIC}/subscription/{{subscription}}/messages")).get(
        Access::Consume,
        async |State(admin), subject: Subject, Path(subscription): Path<SubscriptionPath>, Query(query)| {
            messages::page(&admin, subject, Some(subscription.name()), query).await
        },
    );

    routes.at(&format!("{TOPIC}/policies")).on(Placement::Owner).get(
        Access::NamespaceAdmin,
        async |State(admin), subject: Subject, Extension(principal): Extension<Principal>| {
            policies::page(&admin, subject, &principal).await
        },
    );

    routes.at(&format!("{TOPIC}/schemas")).get(
        Access::Lookup,
        async |State(admin), subject: Subject, Query(selection)| {
            schemas::page(&admin, subject, selection).await
        },
    );

    actions::add_routes(routes);
}

async fn overview(
    admin: Admin,
    reports: Reports,
    selection: overview::Selection,
) -> Result<Response, Failure> {
    let service = Arc::clone(&admin.service);

    let body = reports.start(admin.service, move |server, out| {
        let page = overview::page(&service, server, &selection.trimmed());

        // A client that reads slowly must not delay the shutdown.
        drop(service);
        out.write_all(page.0.as_bytes())
    });
    Ok((layout::headers(), body.await?).into_response())
}
