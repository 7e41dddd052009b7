//! Compares the partitions of topics with those in the clusters that they are about to be replicated to.
//!
//! This waits for other clusters, so the caller must not hold the catalogue's lock.
//!
//! A cluster that gives no answer passes, with a warning. Tools ask for the comparison by default, and a cluster may
//! be added before it runs or admits this server. Its topics then retain their backlog.

use std::time::Duration;

use axum::http::StatusCode;
use folio_service::names::TopicName;
use folio_service::service::Service;
use tokio::time::timeout;

use crate::admin::Failure;

/// How long a comparison waits for a cluster, apart from [`TIME_PER_TOPIC`].
const TIMEOUT: Duration = Duration::from_secs(5);
/// The further time for each topic, so that a large namespace is compared over a slow link too.
const TIME_PER_TOPIC: Duration = Duration::from_millis(10);

/// Returns the partition counts of `topics` in `cluster`, or an empty list if the cluster gives no answer.
async fn ask(service: &Service, cluster: &str, topics: &[TopicName]) -> Vec<Option<u32>> {
    let limit = TIMEOUT + TIME_PER_TOPIC * topics.len().try_into().unwrap_or(u32::MAX);
    let asking = service.replication.remote_partitions(cluster, topics);
    let counts = timeout(limit, asking).await.unwrap_or_else(|error| Err(error.to_string()));

    counts.unwrap_or_else(|error| {
        let namespace = topics.first().map(|topic| &*topic.namespace);
        tracing::warn!(namespace, cluster, error, "partitions were not compared");
        Vec::new()
    })
}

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
        let counts = ask(service, cluster, &topics).await;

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
pub(super) async fn topic(service: &Service, topic: &TopicName, clusters: &[String]) -> Result<(), Failure> {
    let local = service.topics.partitions(topic);
    let current = service.replication.applied_clusters(topic);

    for cluster in clusters.iter().filter(|cluster| !current.contains(cluster)) {
        let counts = ask(service, cluster, std::slice::from_ref(topic)).await;

        // A stream adds the partitions that a partitioned topic lacks.
        if let [Some(remote)] = counts[..]
            && remote != local
            && !(1..local).contains(&remote)
        {
            return Err(super::precondition(mismatch(topic, local, cluster, remote)));
        }
    }
    Ok(())
}
