//! Follows the topics that match a consumer's pattern.
//!
//! The source of a deleted topic remains, so that the IDs of its messages stay valid and the topic can return.

use folio_service::names::TopicName;
use folio_service::refusal::Refusal;
use folio_wire::message;
use folio_wire::protocol::{Command, command};

use super::Consumer;
use super::sources::topic_in_id;
use crate::websocket::client::unexpected;

/// The number of topics and partitions that a pattern may match during one session.
const MAX_MATCHES: usize = 10_000;

impl Consumer {
    /// Starts a topic watcher, and starts to subscribe to the topics that match now.
    pub(super) async fn watch(&mut self, namespace: String, pattern: String) -> Result<(), Refusal> {
        let request = Command::WatchTopics(message!(command::WatchTopics { namespace, pattern }));
        match self.client.ask_home(&request).await? {
            Command::WatchTopicsSuccess(listing) => self.add_matches(&listing.topics, false),
            other => Err(unexpected(&other)),
        }
    }

    pub(super) fn on_topics_changed(&mut self, update: &command::WatchTopicsUpdate) -> Result<(), Refusal> {
        for name in &update.deleted {
            if let Some(index) = self.find(&TopicName::parse(name)?) {
                self.sources[index].is_listed = false;
            }
        }
        self.add_matches(&update.created, true)
    }

    fn find(&self, topic: &TopicName) -> Option<usize> {
        let index = self.by_id.get(&topic_in_id(topic, true)).copied();
        index.filter(|index| self.client.topic(*index) == topic)
    }

    fn add_matches(&mut self, names: &[String], are_late: bool) -> Result<(), Refusal> {
        for name in names {
            let topic = TopicName::parse(name)?;
            match self.find(&topic) {
                Some(index) => self.sources[index].is_listed = true,
                None if self.sources.len() < MAX_MATCHES => self.add_source(topic, are_late)?,
                None => {
                    return Err(Refusal::permanent(format!(
                        "the pattern has matched more than {MAX_MATCHES} topics"
                    )));
                }
            }
        }
        Ok(())
    }
}
