//! The routes of the console's pages.

use std::io::Write;

use axum::extract::{Query, State};
use axum::http::header;
use axum::response::{IntoResponse, Response};

use super::monitoring::report::Reports;
use super::{Access, Admin, Failure, Placement, Routes};
use crate::stats::{self, PageQuery};

pub(super) fn add_routes(routes: &mut Routes) {
    let reports = Reports::default();
    routes
        .at("/")
        .on(Placement::ThisProcess)
        .get(Access::Superuser, move |State(admin), Query(query)| overview(admin, reports, query));
}

async fn overview(admin: Admin, reports: Reports, query: PageQuery) -> Result<Response, Failure> {
    let body = reports.start(admin.service, move |server, out| {
        out.write_all(stats::status_page(server, &query).as_bytes())
    });
    let headers = [
        (header::CONTENT_TYPE, "text/html; charset=utf-8"),
        (header::CACHE_CONTROL, "no-store"),
        (header::REFERRER_POLICY, "no-referrer"),
    ];
    let policy = [(header::CONTENT_SECURITY_POLICY, stats::content_security_policy())];
    Ok((headers, policy, body.await?).into_response())
}
