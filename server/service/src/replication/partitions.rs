//! Asks another cluster how many partitions its topics have.

use folio_wire::message;
use folio_wire::protocol::Command;
use folio_wire::protocol::command::{self, ErrorCode};
use futures_util::future::BoxFuture;
use futures_util::future::try_join_all;

use super::link::{Link, frame};
use super::peer::Peer;
use super::pulsar::admin;
use super::{Cluster, Replication};
use crate::names::TopicName;
use crate::util::CONCURRENCY;

/// Returns the number of partitions of `topic`, or `None` if it does not exist.
///
/// Pulsar before 3.0.6 reports a missing topic only through its admin API. If that fails, the binary protocol still
/// tells whether the topic is partitioned, so replication to an existing topic does not depend on the admin API.
pub(super) async fn ask(link: &Link, topic: &TopicName) -> Result<Option<u32>, String> {
    if !link.reports_missing_topics
        && let Ok(partitions) = admin::partitions(link, topic).await
    {
        return Ok(partitions);
    }
    ask_broker(link, topic).await
}

/// Like [`ask`], but fails if the destination cannot tell whether the topic exists.
pub(super) async fn ask_exactly(link: &Link, topic: &TopicName) -> Result<Option<u32>, String> {
    if link.reports_missing_topics {
        return ask_broker(link, topic).await;
    }
    admin::partitions(link, topic)
        .await
        .map_err(|cause| format!("cannot tell whether {topic} exists there: {cause}"))
}

async fn ask_broker(link: &Link, topic: &TopicName) -> Result<Option<u32>, String> {
    let request = |request_id| {
        frame(&Command::PartitionedMetadata(message!(command::PartitionedMetadata {
            topic: topic.to_string(),
            request_id,
            auto_creation: Some(false),
        })))
    };

    let (code, message) = match link.request(request).await? {
        Command::PartitionedMetadataResponse(response) if !response.failed() => {
            return Ok(Some(response.partitions()));
        }
        Command::PartitionedMetadataResponse(response) => (response.error(), response.message),
        // Pulsar's proxy reports the broker's error as a failed lookup.
        Command::LookupResponse(response) => (response.error(), response.message),
        Command::Error(error) => (error.error(), Some(error.message)),
        other => return Err(format!("the request was answered with command type {}", other.kind())),
    };

    match code {
        ErrorCode::TopicNotFound => Ok(None),
        _ => Err(message.unwrap_or_else(|| format!("{code:?}"))),
    }
}

impl Replication {
    /// Returns the number of partitions that each of `topics` has in `cluster`, or `None` if it is missing there.
    pub fn remote_partitions<'a>(
        &'a self,
        cluster: &'a str,
        topics: &'a [TopicName],
    ) -> BoxFuture<'a, Result<Vec<Option<u32>>, String>> {
        Box::pin(async move {
            if topics.is_empty() {
                return Ok(Vec::new());
            }

            self.check_not_paused()?;
            let stored = Cluster::stored(&self.catalog, cluster).ok_or("the cluster does not exist")?;
            let link = Peer::new(cluster, stored).link(&self.topics.live.current()).await?;

            let mut counts = Vec::with_capacity(topics.len());
            for group in topics.chunks(CONCURRENCY) {
                counts.extend(try_join_all(group.iter().map(|topic| ask(&link, topic))).await?);
            }
            Ok(counts)
        })
    }
}
