//! Compares the partitions of topics with those in the clusters that they are about to be replicated to.
//!
//! This waits for other clusters, so the caller must not hold the catalogue's lock.

use std::time::Duration;

use axum::http::StatusCode;
use tokio::time::timeout;

use crate::admin::Failure;
use crate::names::TopicName;
use crate::service::Service;

/// How long the comparison of a single topic waits for a cluster.
const TOPIC_TIMEOUT: Duration = Duration::from_secs(5);

fn mismatch(topic: &TopicName, local: u32, cluster: &str, remote: u32) -> String {
    format!(
        "Partition count mismatch: {topic} has different partitions here ({local}) and in the cluster \
         {cluster:?} ({remote})"
    )
}

/// Fails unless the topics of `namespace` are missing, or have the same partitions, in each new cluster.
pub(super) async fn namespace(
    service: &Service,
    namespace: &str,
    clusters: &[String],
) -> Result<(), Failure> {
    let mut topics = service.all_topics(namespace).await?;
    topics.retain(|name| !service.topics.is_partition(name));
    topics.extend(service.topics.partitioned_topics(namespace).into_iter().map(|(name, _)| name));
    // The namespace's list does not apply to the other topics.
    topics.retain(|name| name.is_persistent && service.replication.own_clusters(name).is_none());
    let topics = Vec::from_iter(topics);

    let current = service.replication.clusters_of(namespace);
    for cluster in clusters.iter().filter(|cluster| !current.contains(cluster)) {
        let counts = service.replication.remote_partitions(cluster, &topics).await.map_err(|cause| {
            let reason =
                format!("`compareTopicPartitions` needs an answer from the cluster {cluster:?}: {cause}");
            Failure::new(StatusCode::SERVICE_UNAVAILABLE, reason)
        })?;

        for (topic, remote) in topics.iter().zip(counts) {
            let local = service.topics.partitions(topic);
            if let Some(remote) = remote.filter(|remote| *remote != local) {
                return Err(Failure::new(StatusCode::CONFLICT, mismatch(topic, local, cluster, remote)));
            }
        }
    }
    Ok(())
}

/// Fails if a new cluster has `topic` with partitions that replication cannot make equal to the local ones.
///
/// A request cannot skip this check, so a cluster that is down passes it. The topic then retains its backlog.
pub(super) async fn topic(service: &Service, topic: &TopicName, clusters: &[String]) -> Result<(), Failure> {
    let local = service.topics.partitions(topic);
    let current = service.replication.applied_clusters(topic);

    for cluster in clusters.iter().filter(|cluster| !current.contains(cluster)) {
        let asking = service.replication.remote_partitions(cluster, std::slice::from_ref(topic));
        let counts = timeout(TOPIC_TIMEOUT, asking).await.unwrap_or_else(|error| Err(error.to_string()));

        match counts.as_deref() {
            // A stream adds the partitions that a partitioned topic lacks.
            Ok(&[Some(remote)]) if remote != local && !(1..local).contains(&remote) => {
                return Err(super::precondition(mismatch(topic, local, cluster, remote)));
            }
            Ok(_) => {}
            Err(error) => tracing::warn!(%topic, cluster, error, "partitions were not compared"),
        }
    }
    Ok(())
}
