//! Finds what only Folio has, and what it would get twice.

use std::collections::BTreeSet;

use folio_broker::Position;
use folio_service::names::{COMPACTION_SUBSCRIPTION, TopicName};
use folio_service::service::browse::{Copies, Run};
use serde_json::Value;

use super::Migration;
use super::api::{Error, Result, encode, topic_path};
use super::options::Loss;
use super::source::{Ledger, Positions, Stats, Topic};
use super::subscriptions::subject;

impl Migration<'_> {
    /// Returns the positions in Pulsar of all copies that `part` has on Folio.
    pub(super) async fn stored_copies(&self, part: &TopicName) -> Result<Positions> {
        let mut sources = Positions::new();
        self.visit_copies(part, None, |run| sources.insert(run.source.range())).await?;
        Ok(sources)
    }

    /// Calls `visit` with the copies that `part` has on Folio, from the position `start` there.
    pub(super) async fn visit_copies(
        &self,
        part: &TopicName,
        start: Option<Position>,
        mut visit: impl FnMut(&Run),
    ) -> Result<()> {
        let route = format!("{}/copies?cluster={}", topic_path(part), encode(&self.pulsar.cluster));
        let mut start = start.map_or_default(|start| format!("&start={start}"));
        while let Some(page) = self.folio.find::<Option<Copies>>(&format!("{route}{start}")).await? {
            page.runs.iter().for_each(&mut visit);
            if page.complete {
                break;
            }
            start = format!("&start={}", encode(&page.next));
        }
        Ok(())
    }

    /// Fails if Folio is of a release that does not list the entries of `part` that are not copies.
    pub(super) async fn check_folio_release(&self, part: &TopicName) -> Result<()> {
        let route = format!("{}/copies?cluster={}", topic_path(part), encode(&self.pulsar.cluster));
        let page: Value = self.folio.find(&route).await?;
        if page.is_object() && page["others"].is_null() {
            return Err(Error::new("the Folio server is older than this command, so upgrade it first"));
        }
        Ok(())
    }

    pub(super) async fn subscriptions_on_folio(&self, part: &TopicName) -> Result<BTreeSet<String>> {
        self.folio.find(&format!("{}/subscriptions", topic_path(part))).await
    }

    /// Fails if a new replicator would send messages that consumers on Folio may have acknowledged.
    pub(super) async fn check_first_copy(&self, part: &TopicName, ledger: &Ledger) -> Result<()> {
        if self.subscriptions_on_folio(part).await?.is_empty()
            || (&self.stored_copies(part).await? & &ledger.entries()).is_empty()
        {
            return Ok(());
        }
        Err(Error::new(
            "Folio has copies from an earlier replicator, so a new one would bring back consumed messages. To start \
             over, delete the topic on Folio",
        ))
    }

    /// Reports the subscriptions of `part` that only Folio has. `stats` are those of Pulsar.
    pub(super) async fn report_surplus_subscriptions(&self, part: &TopicName, stats: &Stats) -> Result<()> {
        let mut surplus = self.subscriptions_on_folio(part).await?;
        surplus.remove(COMPACTION_SUBSCRIPTION);
        for (name, _) in stats.durable() {
            surplus.remove(name);
        }
        if surplus.is_empty() {
            return Ok(());
        }

        let found: Value = self.folio.find(&format!("{}/stats", topic_path(part))).await?;
        for name in surplus {
            let subscription = &found["subscriptions"][&name];
            let text = "only Folio has this subscription";
            match subscription["msgBacklog"].as_u64() {
                _ if subscription["isDurable"] == false => {}
                // Its consumers may have received these messages on Pulsar, and then unsubscribed.
                Some(backlog @ 1..) => {
                    let text =
                        format!("{text}, with a backlog of {backlog}, so delete it there if it is outdated");
                    self.report_loss(Loss::Unmatched, subject(part, &name), text);
                }
                _ => self.report.warn(subject(part, &name), text),
            }
        }
        Ok(())
    }

    /// Reports a topic that only Folio has, as after its deletion on Pulsar.
    pub(super) async fn report_surplus_topic(&self, topic: &Topic) -> Result<()> {
        let text = "only Folio has this topic";
        for part in topic.parts() {
            if !self.stored_copies(&part).await?.is_empty() {
                let text = format!("{text}, with copies from Pulsar, so delete it there if it is outdated");
                self.report_loss(Loss::Unmatched, topic, text);
                return Ok(());
            }
        }
        self.report.warn(topic, text);
        Ok(())
    }
}
