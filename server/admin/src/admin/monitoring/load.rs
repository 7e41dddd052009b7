//! The routes that summarize the topics which are open on one broker.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Extension;
use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use folio_service::cluster::Urls;
use folio_service::stats::{ServerSnapshot, TopicSnapshot, Traffic, float};
use folio_service::transport::Client;
use serde::Serializer as _;
use serde_json::json;

use super::report::{ChunkWriter, Reports};
use crate::admin::{Access, Admin, Failure, Placement, Routes, brokers, bundles, clusters, placement};

const MEBIBYTE: f64 = 1_048_576.0;

pub(super) fn add_routes(routes: &mut Routes, reports: &Reports) {
    let [for_metrics, for_load, for_bundles] = [reports; 3].map(Reports::clone);
    routes
        .at("/admin/v2/broker-stats/metrics")
        .on(Placement::ThisProcess)
        .get(Access::Superuser, move |State(admin)| stream(for_metrics, admin, write_namespaces));
    routes
        .at("/admin/v2/broker-stats/load-report")
        .on(Placement::ThisProcess)
        .get(Access::Superuser, move |admin, client| load_report(for_load, admin, client));
    routes.at("/admin/v2/brokers/{cluster}/{broker}/ownedNamespaces").get(
        Access::Superuser,
        move |admin, client, path, uri, headers| {
            owned_bundles(for_bundles, admin, client, path, uri, headers)
        },
    );
}

/// The sum of some topics' statistics.
#[derive(Default)]
struct Load {
    inbound: Traffic,
    outbound: Traffic,
    topics: usize,
    producers: usize,
    subscriptions: usize,
    consumers: usize,
    replicators: usize,
    storage_bytes: u64,
    backlog: u64,
    replication_backlog: u64,
}

impl Load {
    fn add(&mut self, topic: &TopicSnapshot) {
        self.inbound += topic.inbound;
        self.outbound += topic.outbound;
        self.topics += 1;
        self.producers += topic.producers.len();
        self.subscriptions += topic.subscriptions.len();
        self.consumers += topic.consumers();
        self.replicators += topic.remotes.len();
        self.backlog += topic.backlog();
        self.replication_backlog += topic.remotes.iter().map(|remote| remote.backlog).sum::<u64>();
        if topic.name.is_persistent {
            self.storage_bytes += topic.storage_bytes;
        }
    }
}

fn open_topics(server: &ServerSnapshot) -> impl Iterator<Item = &TopicSnapshot> {
    server.topics.iter().filter(|topic| topic.ledger.is_some())
}

/// Responds with the JSON that `write` renders from a new snapshot.
async fn stream(
    reports: Reports,
    admin: Admin,
    write: impl FnOnce(&ServerSnapshot, &mut ChunkWriter) -> serde_json::Result<()> + Send + 'static,
) -> Result<Response, Failure> {
    let body = reports.start(admin.service, |server, out| Ok(write(server, out)?)).await?;
    Ok(([(header::CONTENT_TYPE, "application/json")], body).into_response())
}

fn write_namespaces(server: &ServerSnapshot, out: &mut ChunkWriter) -> serde_json::Result<()> {
    let mut namespaces = BTreeMap::<_, Load>::new();
    for topic in open_topics(server) {
        namespaces.entry(&topic.name.namespace).or_default().add(topic);
    }

    serde_json::Serializer::new(out).collect_seq(namespaces.iter().map(|(namespace, load)| {
        let metrics = json!({
            "brk_in_rate": load.inbound.message_rate,
            "brk_in_tp_rate": load.inbound.byte_rate,
            "brk_out_rate": load.outbound.message_rate,
            "brk_out_tp_rate": load.outbound.byte_rate,
            "brk_no_of_producers": load.producers,
            "brk_no_of_subscriptions": load.subscriptions,
            "brk_no_of_consumers": load.consumers,
            "brk_no_of_replicators": load.replicators,
            "brk_storage_size": load.storage_bytes,
            "brk_msg_backlog": load.backlog,
            "brk_replication_backlog": load.replication_backlog,
        });
        json!({ "dimensions": { "namespace": namespace }, "metrics": metrics })
    }))
}

async fn load_report(
    reports: Reports,
    State(admin): State<Admin>,
    Extension(client): Extension<Arc<Client>>,
) -> Result<Response, Failure> {
    let urls =
        admin.service.member.own_urls().unwrap_or_else(|| clusters::local_urls(&admin.service, &client));
    stream(reports, admin, move |server, out| write_load(server, &urls, out)).await
}

fn write_load(server: &ServerSnapshot, urls: &Urls, out: &mut ChunkWriter) -> serde_json::Result<()> {
    let mut load = Load::default();
    open_topics(server).for_each(|topic| load.add(topic));
    let memory = server.memory.as_ref().and_then(|memory| {
        Some(json!({ "usage": float(memory.resident?) / MEBIBYTE, "limit": float(memory.budget) / MEBIBYTE }))
    });

    let mut report = json!({
        // The Java client selects the report's class by this field.
        "loadReportType": "LocalBrokerData",
        "brokerId": urls.id(),
        "brokerVersionString": env!("CARGO_PKG_VERSION"),
        "webServiceUrl": urls.http,
        "webServiceUrlTls": urls.https,
        "pulsarServiceUrl": urls.binary,
        "pulsarServiceUrlTls": urls.binary_tls,
        "msgRateIn": load.inbound.message_rate,
        "msgThroughputIn": load.inbound.byte_rate,
        "msgRateOut": load.outbound.message_rate,
        "msgThroughputOut": load.outbound.byte_rate,
        "numTopics": load.topics,
        "numProducers": load.producers,
        "numConsumers": load.consumers,
        "memory": memory,
    });
    if let Some(fields) = report.as_object_mut() {
        fields.retain(|_, value| !value.is_null());
    }
    serde_json::to_writer(out, &report)
}

/// Responds with the bundles that have open topics on `broker`, or with a redirect to that broker.
async fn owned_bundles(
    reports: Reports,
    State(admin): State<Admin>,
    Extension(client): Extension<Arc<Client>>,
    Path((cluster, broker)): Path<(String, String)>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Failure> {
    let service = &admin.service;
    if cluster != service.settings.cluster || !brokers::brokers(&admin, &client).await?.contains_key(&broker)
    {
        let reason = format!("this server knows no live broker {broker:?} in the cluster {cluster:?}");
        return Err(Failure::new(StatusCode::NOT_FOUND, reason));
    }
    if service.member.own_urls().is_none_or(|own| own.id() == Some(&broker)) {
        return stream(reports, admin, write_bundles).await;
    }

    let unavailable =
        |cause: &str| Failure::new(StatusCode::SERVICE_UNAVAILABLE, format!("the broker {broker:?} {cause}"));
    let other = service.member.other_brokers().await?.into_iter().find(|urls| urls.id() == Some(&broker));
    let other = other.ok_or_else(|| unavailable("has left the cluster"))?;
    let host = headers.get(header::HOST).and_then(|host| host.to_str().ok());
    let location =
        placement::location(&other, client.has_tls, host, &uri).map_err(|cause| unavailable(&cause))?;
    Ok((StatusCode::TEMPORARY_REDIRECT, [(header::LOCATION, location)]).into_response())
}

fn write_bundles(server: &ServerSnapshot, out: &mut ChunkWriter) -> serde_json::Result<()> {
    // Without isolation policies, any broker can own any bundle.
    let status = json!({ "broker_assignment": "shared", "is_controlled": false, "is_active": true });

    let mut owned = BTreeMap::new();
    for TopicSnapshot { name, .. } in open_topics(server) {
        let bundle = bundles::name_of(name, server.membership.is_none());
        owned.insert(format!("{}/{bundle}", name.namespace), &status);
    }
    serde_json::to_writer(out, &owned)
}
