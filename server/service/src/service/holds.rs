//! Explains why a topic makes its producers wait.

use std::time::Duration;

use tokio::time::timeout;

use super::Service;
use super::steps::Step;
use crate::names::TopicName;
use crate::stats::{JsonOptions, Report};

/// The number of partitions that are asked.
const MAX_PARTITIONS: usize = 256;
/// The caller is usually reporting a timeout, which the explanation must not prolong much.
const MAX_TIME: Duration = Duration::from_secs(2);

impl Service {
    /// Returns the reasons of the first of `topics` that holds up its producers, if one is known to.
    pub async fn why_producers_wait(&self, topics: &[TopicName]) -> Option<String> {
        let asked = &topics[..topics.len().min(MAX_PARTITIONS)];
        let step = Step::Report(Report::Stats(JsonOptions::WITHOUT_CLIENTS));
        let reports = timeout(MAX_TIME, self.values_from_owners(asked, step)).await.ok()?.ok()?;

        asked.iter().zip(reports).find_map(|(name, report)| {
            let reasons = report["publishStallReasons"].as_array()?;
            let messages: Vec<_> = reasons.iter().filter_map(|reason| reason["message"].as_str()).collect();
            (!messages.is_empty())
                .then(|| format!("Publishing to {} is held up: {}", name.local, messages.join(" ")))
        })
    }
}
