//! Reads the topics of both sides.

use std::collections::BTreeSet;

use folio_service::names::TopicName;
use folio_service::service::failback::{NeedsPage, PulsarLog, TopicStatus};
use serde::Deserialize;

use super::Run;
use super::findings::{Findings, Severity};
use crate::cli::migrate::api::{Api, Error, Result, encode, topic_path};
pub(super) use crate::cli::migrate::source::whole_topic;
pub(super) use crate::cli::migrate::subscriptions::subject;

#[derive(Deserialize)]
struct Partitioning {
    partitions: u32,
}

pub(super) async fn list(side: &Api<'_>, path: &str) -> Result<BTreeSet<TopicName>> {
    let mut names = BTreeSet::new();
    for text in side.get::<Vec<String>>(path).await? {
        let name = TopicName::parse(&text).map_err(|refusal| Error::new(refusal.message))?;
        // Pulsar replicates its topic policies in this topic, which no application uses.
        if whole_topic(&name).local != "__change_events" {
            names.insert(name);
        }
    }
    Ok(names)
}

pub(super) async fn clusters_of(side: &Api<'_>, namespace: &str) -> Result<Vec<String>> {
    side.get(&format!("namespaces/{namespace}/replication")).await
}

impl Run<'_> {
    /// Returns Folio's persistent topics without partitions, and the partitions of the others.
    pub(super) async fn list_parts(&self, namespace: &str) -> Result<BTreeSet<TopicName>> {
        list(&self.folio, &format!("persistent/{namespace}")).await
    }

    /// Warns about the topics that only Pulsar has, because a deletion on Folio is not replicated.
    pub(super) async fn report_surplus_topics(&self, namespace: &str) -> Result<()> {
        let here: BTreeSet<_> = self.list_parts(namespace).await?.iter().map(whole_topic).collect();
        let there = list(&self.pulsar, &format!("persistent/{namespace}")).await?;
        let there: BTreeSet<_> = there.iter().map(whole_topic).collect();

        for topic in there.difference(&here) {
            self.report.warn(topic, "only Pulsar has this topic");
        }
        Ok(())
    }

    /// Reports the topics whose keys would go to other partitions on Pulsar.
    ///
    /// With `may_grow`, Pulsar may lack topics and partitions, because the replicators will add them.
    pub(super) async fn compare_partitions(&self, namespace: &str, may_grow: bool) -> Result<()> {
        let path = format!("persistent/{namespace}/partitioned");
        let mut topics = list(&self.folio, &path).await?;
        topics.extend(&list(&self.pulsar, &path).await? & &self.list_parts(namespace).await?);

        let max = self.pulsar.number("maxNumPartitionsPerPartitionedTopic");
        let compare = async |topic: &TopicName| {
            let path = format!("{}/partitions", topic_path(topic));
            let here = self.folio.get::<Partitioning>(&path).await?.partitions;
            let there = self.pulsar.find::<Option<Partitioning>>(&path).await?.map(|found| found.partitions);

            let mut findings = Findings::default();
            let text = format!("it has {here} partitions on Folio, but {} on Pulsar", there.unwrap_or(0));
            match there {
                Some(there) if there == here => {}
                Some(there) if there == 0 || there > here => findings.add(Severity::Unsafe, topic, text),
                _ if (1..i64::from(here)).contains(&max) => {
                    let text = format!("{text}, whose `maxNumPartitionsPerPartitionedTopic` is {max}");
                    findings.add(Severity::Unsafe, topic, text);
                }
                _ if may_grow => {}
                _ => findings.add(Severity::Transient, topic, text),
            }
            Ok((findings, ()))
        };
        self.settle(&format!("comparing the partitions of {namespace}"), Vec::from_iter(topics), compare)
            .await?;
        Ok(())
    }

    pub(super) async fn status(&self, part: &TopicName) -> Result<TopicStatus> {
        self.folio
            .get(&format!("{}/failbackStatus?cluster={}", topic_path(part), encode(&self.pulsar.cluster)))
            .await
    }

    /// Makes Folio read the backlogs of `part`, and returns the sum of all pages.
    pub(super) async fn needs(&self, part: &TopicName) -> Result<NeedsPage> {
        let route = format!("{}/failbackNeeds?cluster={}", topic_path(part), encode(&self.pulsar.cluster));
        let mut path = route.clone();
        let mut sum = NeedsPage::default();

        loop {
            let page: NeedsPage = self.folio.get(&path).await?;
            for (name, needs) in page.subscriptions {
                self.report.count_backlog(needs.entries());
                sum.subscriptions.entry(name).or_default().append(needs);
            }
            if let Some(needs) = page.retained {
                self.report.count_backlog(needs.entries());
                sum.retained.get_or_insert_default().append(needs);
            }
            sum.fingerprints.extend(page.fingerprints);

            let Some(next) = page.next else { return Ok(sum) };
            path = format!("{route}&start={}", next.0);
        }
    }

    /// Returns `None` if Pulsar does not have `part`.
    pub(super) async fn pulsar_log(&self, part: &TopicName) -> Result<Option<PulsarLog>> {
        self.pulsar.find(&format!("{}/internalStats", topic_path(part))).await
    }
}
