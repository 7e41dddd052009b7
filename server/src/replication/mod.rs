//! Geo-replication over TCP.

use std::sync::Arc;

use folio_broker::Topic;

use crate::names::TopicName;
use crate::refusal::Refusal;
use crate::service::Service;

/// The field of a namespace's record that lists the names of its replication clusters.
pub(crate) const CLUSTERS: &str = "replicationClusters";

#[derive(Default)]
pub(crate) struct Replication; // SKELETON

/// Gives `topic` the remotes that its namespace asks for. Called each time a client opens a topic.
pub(crate) async fn attach(_service: &Service, _name: &TopicName, _topic: &Topic) -> Result<(), Refusal> {
    Ok(()) // SKELETON
}

/// Checks that a namespace of `tenant` may have `clusters` as its replication clusters.
pub(crate) fn validate_clusters(
    _service: &Service,
    _tenant: &str,
    _clusters: &[String],
) -> Result<(), String> {
    Ok(()) // SKELETON
}

/// Runs in the background until the server stops.
pub(crate) async fn run(_service: Arc<Service>) {} // SKELETON
