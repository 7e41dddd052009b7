//! The routes for statistics, metrics and the status page.

mod report;

use std::io::{self, Write};

use axum::extract::rejection::QueryRejection;
use axum::extract::{Path, Query, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use folio_broker::Topic;
use serde_json::{Map, Value, json};

use self::report::Reports;
use super::topics::properties;
use super::{Admin, Failure, Routes, TOPIC, TopicPath, guard};
use crate::names::TopicName;
use crate::security::Access;
use crate::service::Service;
use crate::stats::{self, JsonOptions, PageQuery, TopicSnapshot};

type Parameters<T> = Result<Query<T>, QueryRejection>;

pub(super) fn add_routes(routes: &mut Routes) {
    routes.at(&format!("{TOPIC}/stats")).get(Access::Lookup, topic_stats);
    routes.at(&format!("{TOPIC}/internalStats")).get(Access::Lookup, internal_stats);
    routes.at(&format!("{TOPIC}/partitioned-stats")).get(Access::Lookup, partitioned_stats);
    routes.at(&format!("{TOPIC}/partitioned-internalStats")).get(Access::Lookup, partitioned_internal_stats);
    let reports = Reports::default();
    for path in ["/metrics", "/metrics/"] {
        let reports = reports.clone();
        routes.at(path).get(Access::Metrics, move |State(admin)| metrics(admin, reports));
    }
    // The page has its own queue, so that clients of a public `/metrics` cannot lock it out.
    let reports = Reports::default();
    routes
        .at(guard::STATUS_PAGE)
        .get(Access::Superuser, move |State(admin), query| status_page(admin, reports, query));
}

fn parameters<T>(query: Parameters<T>) -> Result<T, Failure> {
    query.map(|Query(parameters)| parameters).map_err(|error| Failure::new(StatusCode::BAD_REQUEST, error))
}

/// A topic or partition. It has no `Topic` if it exists but has not been used yet.
struct Found(TopicName, Option<Topic>);

impl Found {
    async fn topic(service: &Service, name: TopicName) -> Result<Self, Failure> {
        match service.stored(&name).await? {
            None if !service.is_partition(&name) => Err(Failure::not_found(&name)),
            None => Ok(Self(name, None)),
            Some(topic) => {
                service.stats.refresh(&topic).await;
                Ok(Self(name, Some(topic)))
            }
        }
    }

    fn snapshot(&self, service: &Service) -> TopicSnapshot {
        match &self.1 {
            Some(topic) => TopicSnapshot::open(&service.stats, self.0.clone(), topic),
            None => TopicSnapshot::empty(self.0.clone()),
        }
    }

    fn internal_stats(&self, service: &Service) -> Value {
        match &self.1 {
            Some(topic) => stats::internal_stats(topic, &self.snapshot(service)),
            None => {
                json!({ "entriesAddedCounter": 0, "numberOfEntries": 0, "totalSize": 0, "ledgers": [], "cursors": {} })
            }
        }
    }
}

/// Responds with the result of `render`, which runs off the network threads because it may list many clients.
async fn respond(
    admin: Admin,
    render: impl FnOnce(&Service) -> Value + Send + 'static,
) -> Result<Response, Failure> {
    let body = tokio::task::spawn_blocking(move || render(&admin.service).to_string()).await;
    let body = body.map_err(|error| Failure::new(StatusCode::INTERNAL_SERVER_ERROR, error))?;
    Ok(([(header::CONTENT_TYPE, "application/json")], body).into_response())
}

/// Returns the partitions and the metadata of a partitioned topic.
async fn partitioned(admin: &Admin, name: &TopicName) -> Result<(Vec<Found>, Value), Failure> {
    let mut partitions = Vec::new();
    for index in 0..admin.service.catalog.partitions(name) {
        partitions.push(Found::topic(&admin.service, name.partition(index)).await?);
    }
    if partitions.is_empty() {
        let reason = format!("the partitioned topic {name} does not exist");
        return Err(Failure::new(StatusCode::NOT_FOUND, reason));
    }
    let (mut metadata, properties) =
        (json!({ "partitions": partitions.len(), "deleted": false }), properties::of(admin, name));
    if !properties.is_empty() {
        metadata["properties"] = json!(properties);
    }
    Ok((partitions, metadata))
}

async fn topic_stats(
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
    query: Parameters<JsonOptions>,
) -> Result<Response, Failure> {
    let (options, found) = (parameters(query)?, Found::topic(&admin.service, path.name()?).await?);
    respond(admin, move |service| stats::topic_stats(&[found.snapshot(service)], options)).await
}

async fn internal_stats(
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
) -> Result<Response, Failure> {
    let found = Found::topic(&admin.service, path.name()?).await?;
    respond(admin, move |service| found.internal_stats(service)).await
}

async fn partitioned_stats(
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
    query: Parameters<JsonOptions>,
) -> Result<Response, Failure> {
    let (options, (partitions, metadata)) = (parameters(query)?, partitioned(&admin, &path.name()?).await?);
    let render = move |service: &Service| {
        let snapshots: Vec<_> = partitions.iter().map(|found| found.snapshot(service)).collect();
        let each =
            partitions.iter().zip(snapshots.chunks(1)).filter(|_| options.per_partition.unwrap_or(true));
        let each = each.map(|(found, snapshot)| (found.0.to_string(), stats::topic_stats(snapshot, options)));
        let mut sum = stats::topic_stats(&snapshots, options);
        sum["partitions"] = each.collect::<Map<_, _>>().into();
        sum["metadata"] = metadata;
        sum
    };
    respond(admin, render).await
}

async fn partitioned_internal_stats(
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
) -> Result<Response, Failure> {
    let (partitions, metadata) = partitioned(&admin, &path.name()?).await?;
    let render = move |service: &Service| {
        let each = partitions.iter().map(|found| (found.0.to_string(), found.internal_stats(service)));
        json!({ "metadata": metadata, "partitions": each.collect::<Map<_, _>>() })
    };
    respond(admin, render).await
}

async fn metrics(admin: Admin, reports: Reports) -> Result<Response, Failure> {
    let body = reports
        .start(admin.service, |server, out| stats::write_metrics(server, out).map_err(io::Error::other));
    let content_type = "text/plain; version=0.0.4; charset=utf-8";
    Ok(([(header::CONTENT_TYPE, content_type), (header::CACHE_CONTROL, "no-store")], body.await?)
        .into_response())
}

async fn status_page(
    admin: Admin,
    reports: Reports,
    query: Parameters<PageQuery>,
) -> Result<Response, Failure> {
    let query = parameters(query)?;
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
