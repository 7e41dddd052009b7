//! The routes for statistics and metrics.

pub(super) mod report;

use axum::Extension;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Path, Query, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use folio_service::names::TopicName;
use folio_service::security::{Access, Principal, Resource};
use folio_service::service::steps::Step;
use folio_service::stats::{self, JsonOptions, Report};
use serde_json::{Map, Value, json};

use self::report::Reports;
use super::topics::{existing, properties};
use super::{Admin, Failure, Placement, Routes, TOPIC, TopicPath};

type Parameters<T> = Result<Query<T>, QueryRejection>;

pub(super) fn add_routes(routes: &mut Routes) {
    routes.at(&format!("{TOPIC}/stats")).get(Access::Lookup, topic_stats);
    routes.at(&format!("{TOPIC}/internalStats")).get(Access::Lookup, internal_stats);
    routes
        .at(&format!("{TOPIC}/partitioned-stats"))
        .on(Placement::AnyBroker)
        .get(Access::Lookup, partitioned_stats);
    routes
        .at(&format!("{TOPIC}/partitioned-internalStats"))
        .on(Placement::AnyBroker)
        .get(Access::Lookup, partitioned_internal_stats);
    let reports = Reports::default();
    for path in ["/metrics", "/metrics/"] {
        let reports = reports.clone();
        routes
            .at(path)
            .on(Placement::ThisProcess)
            .get(Access::Metrics, move |State(admin)| metrics(admin, reports));
    }
    // These have their own queues, so that clients of a public `/metrics` cannot lock them out.
    let reports = Reports::default();
    routes
        .at("/admin/v2/broker-stats/topics")
        .on(Placement::ThisProcess)
        .get(Access::Superuser, move |State(admin)| open_topics(admin, reports));
}

fn parameters<T>(query: Parameters<T>) -> Result<T, Failure> {
    query.map(|Query(parameters)| parameters).map_err(|error| Failure::new(StatusCode::BAD_REQUEST, error))
}

/// Returns the request for the statistics of `name` that `principal` may see.
pub(super) fn stats_report(
    admin: &Admin,
    principal: &Principal,
    name: &TopicName,
    mut options: JsonOptions,
) -> Report {
    let service = &admin.service;
    let resource = Resource::of_topic(name, service.topics.is_partition(name));

    // A key is part of a message, so reading it needs the same permission.
    options.shows_keys =
        service.security.authorize(&service.catalog, principal, Access::Consume, &resource).is_ok();
    Report::Stats(options)
}

/// Responds with the result of `render`, which runs off the network threads because it may list many clients.
async fn respond(render: impl FnOnce() -> Value + Send + 'static) -> Result<Response, Failure> {
    let body = tokio::task::spawn_blocking(move || render().to_string()).await;
    let body = body.map_err(|error| Failure::new(StatusCode::INTERNAL_SERVER_ERROR, error))?;
    Ok(([(header::CONTENT_TYPE, "application/json")], body).into_response())
}

/// Responds with the statistics of a topic without partitions, or of a partition.
async fn single(admin: &Admin, name: TopicName, report: Report) -> Result<Response, Failure> {
    if existing(admin, &name).await? > 0 {
        return Err(Failure::not_found(&name));
    }
    let mut reports = admin.service.values_from_owners(&[name], Step::Report(report)).await?;
    respond(move || reports.pop().unwrap_or_default()).await
}

/// The statistics of each partition of a topic.
struct Partitioned {
    names: Vec<TopicName>,
    reports: Vec<Value>,
    metadata: Value,
}

impl Partitioned {
    async fn read(admin: &Admin, name: &TopicName, report: Report) -> Result<Self, Failure> {
        let names: Vec<_> =
            (0..admin.service.topics.partitions(name)).map(|index| name.partition(index)).collect();
        if names.is_empty() {
            let reason = format!("the partitioned topic {name} does not exist");
            return Err(Failure::new(StatusCode::NOT_FOUND, reason));
        }
        let (mut metadata, properties) =
            (json!({ "partitions": names.len(), "deleted": false }), properties::of(admin, name));
        if !properties.is_empty() {
            metadata["properties"] = json!(properties);
        }
        let reports = admin.service.values_from_owners(&names, Step::Report(report)).await?;
        Ok(Self { names, reports, metadata })
    }

    /// Returns the object `sum` with the fields `metadata` and `partitions`.
    fn add_to(self, sum: Value) -> Value {
        let mut fields = if let Value::Object(fields) = sum { fields } else { Map::new() };
        let each = self.names.iter().map(ToString::to_string).zip(self.reports);
        fields.insert("metadata".to_owned(), self.metadata);
        fields.insert("partitions".to_owned(), each.collect::<Map<_, _>>().into());
        fields.into()
    }
}

async fn topic_stats(
    State(admin): State<Admin>,
    Extension(principal): Extension<Principal>,
    Path(path): Path<TopicPath>,
    query: Parameters<JsonOptions>,
) -> Result<Response, Failure> {
    let options = parameters(query)?;
    let name = path.name()?;
    let report = stats_report(&admin, &principal, &name, options);
    single(&admin, name, report).await
}

async fn internal_stats(
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
) -> Result<Response, Failure> {
    single(&admin, path.name()?, Report::InternalStats).await
}

async fn partitioned_stats(
    State(admin): State<Admin>,
    Extension(principal): Extension<Principal>,
    Path(path): Path<TopicPath>,
    query: Parameters<JsonOptions>,
) -> Result<Response, Failure> {
    let options = parameters(query)?;
    let name = path.name()?;
    let report = stats_report(&admin, &principal, &name, options);
    let mut partitioned = Partitioned::read(&admin, &name, report).await?;
    let render = move || {
        let sum = stats::sum_partitions(&partitioned.reports);
        if options.per_partition == Some(false) {
            partitioned.reports.clear();
        }
        partitioned.add_to(sum)
    };
    respond(render).await
}

async fn partitioned_internal_stats(
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
) -> Result<Response, Failure> {
    let partitioned = Partitioned::read(&admin, &path.name()?, Report::InternalStats).await?;
    respond(move || partitioned.add_to(json!({}))).await
}

async fn metrics(admin: Admin, reports: Reports) -> Result<Response, Failure> {
    let body = reports.start(admin.service, stats::write_metrics);
    let content_type = "text/plain; version=0.0.4; charset=utf-8";
    Ok(([(header::CONTENT_TYPE, content_type), (header::CACHE_CONTROL, "no-store")], body.await?)
        .into_response())
}

async fn open_topics(admin: Admin, reports: Reports) -> Result<Response, Failure> {
    let body = reports.start(admin.service, stats::write_open_topics).await?;
    Ok(([(header::CONTENT_TYPE, "application/json")], body).into_response())
}
