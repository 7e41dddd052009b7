//! The routes for statistics and metrics.

mod load;
pub(super) mod report;

use std::collections::BTreeMap;

use axum::Extension;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Path, Query, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use folio_service::names::TopicName;
use folio_service::security::{Access, Principal, Resource};
use folio_service::service::steps::Step;
use folio_service::stats::{self, JsonOptions, PartitionSum, Report};
use serde::Serialize;
use serde_json::value::{RawValue, to_raw_value};
use serde_json::{Map, Value, json};

use self::report::Reports;
use super::topics::{existing, properties};
use super::{Admin, Failure, Placement, Routes, TOPIC, TopicPath};

type Parameters<T> = Result<Query<T>, QueryRejection>;

/// The number of partitions whose reports are in memory at a time.
pub(super) const PARTITIONS_PER_ROUND: usize = 256;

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
    let reports = Reports::with_backlog_ages();
    for path in ["/metrics", "/metrics/"] {
        let reports = reports.clone();
        routes
            .at(path)
            .on(Placement::ThisProcess)
            .get(Access::Metrics, move |State(admin)| metrics(admin, reports));
    }
    // These have their own queues, so that clients of a public `/metrics` cannot lock them out.
    let reports = Reports::with_backlog_ages();
    load::add_routes(routes, &reports);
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

/// Runs `work` off the network threads, because statistics may list many clients.
pub(super) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Failure> {
    let result = tokio::task::spawn_blocking(work).await;
    result.map_err(|error| Failure::new(StatusCode::INTERNAL_SERVER_ERROR, error))
}

/// Responds with the result of `render` as JSON.
pub(super) async fn respond<T: Serialize>(
    render: impl FnOnce() -> T + Send + 'static,
) -> Result<Response, Failure> {
    let body = run_blocking(move || serde_json::to_vec(&render()).expect("all keys are strings")).await?;
    Ok(([(header::CONTENT_TYPE, "application/json")], body).into_response())
}

/// Passes `state` and the report of each of `names`, in order, to `add`.
pub(super) async fn fold_reports<T: Send + 'static>(
    admin: &Admin,
    names: &[TopicName],
    report: Report,
    mut state: T,
    add: fn(&mut T, &TopicName, Value),
) -> Result<T, Failure> {
    for names in names.chunks(PARTITIONS_PER_ROUND) {
        let reports = admin.service.values_from_owners(names, Step::Report(report)).await?;
        let names = names.to_vec();
        let add_all = move || {
            for (name, report) in names.iter().zip(reports) {
                add(&mut state, name, report);
            }
            state
        };
        state = run_blocking(add_all).await?;
    }
    Ok(state)
}

/// Responds with the statistics of a topic without partitions, or of a partition.
async fn single(admin: &Admin, name: TopicName, report: Report) -> Result<Response, Failure> {
    if existing(admin, &name).await? > 0 {
        return Err(Failure::not_found(&name));
    }
    let mut reports = admin.service.values_from_owners(&[name], Step::Report(report)).await?;
    respond(move || reports.pop().unwrap_or_default()).await
}

/// The reports of the partitions that have been read.
struct Collected {
    /// `None` if the response has no sum.
    sum: Option<PartitionSum>,
    /// As text, which is much smaller than a parsed report. `None` if the response lists no partitions.
    reports: Option<BTreeMap<String, Box<RawValue>>>,
}

impl Collected {
    fn add(&mut self, name: &TopicName, report: &Value) {
        if let Some(sum) = &mut self.sum {
            sum.add(report);
        }
        if let Some(reports) = &mut self.reports {
            reports.insert(name.to_string(), to_raw_value(report).expect("all keys are strings"));
        }
    }
}

#[derive(Serialize)]
struct Partitioned {
    #[serde(flatten)]
    sum: Map<String, Value>,
    metadata: Value,
    partitions: BTreeMap<String, Box<RawValue>>,
}

/// Responds with the parts of a partitioned topic's statistics that `collected` has room for.
async fn partitioned(
    admin: &Admin,
    name: &TopicName,
    report: Report,
    collected: Collected,
) -> Result<Response, Failure> {
    let names: Vec<_> =
        (0..admin.service.topics.partitions(name)).map(|index| name.partition(index)).collect();
    if names.is_empty() {
        let reason = format!("the partitioned topic {name} does not exist");
        return Err(Failure::new(StatusCode::NOT_FOUND, reason)
            .with_phrase(format_args!("Partitioned Topic {name} not found")));
    }

    let mut metadata = json!({ "partitions": names.len(), "deleted": false });
    let properties = properties::of(admin, name);
    if !properties.is_empty() {
        metadata["properties"] = json!(properties);
    }

    let add = |collected: &mut Collected, name: &TopicName, report| collected.add(name, &report);
    let Collected { sum, reports } = fold_reports(admin, &names, report, collected, add).await?;
    let render = move || {
        let sum = if let Some(Value::Object(fields)) = sum.map(PartitionSum::into_json) {
            fields
        } else {
            Map::new()
        };
        Partitioned { sum, metadata, partitions: reports.unwrap_or_default() }
    };
    respond(render).await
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
    let reports = (options.per_partition != Some(false)).then(BTreeMap::new);
    partitioned(&admin, &name, report, Collected { sum: Some(PartitionSum::default()), reports }).await
}

async fn partitioned_internal_stats(
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
) -> Result<Response, Failure> {
    let collected = Collected { sum: None, reports: Some(BTreeMap::new()) };
    partitioned(&admin, &path.name()?, Report::InternalStats, collected).await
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
