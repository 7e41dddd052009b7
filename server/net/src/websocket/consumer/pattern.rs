//! Follows the topics that match a consumer's pattern.
//!
//! The source of a deleted topic remains, so that the IDs of its messages stay valid and the topic can return.

use folio_service::names::TopicName;
use folio_service::refusal::Refusal;
use folio_wire::message;
use folio_wire::protocol::{Command, command};

use super::Consumer;
use super::ids::SourceTag;
use crate::websocket::client::unexpected;
use crate::websocket::consumer_options::TopicPattern;

/// The number of topics and partitions that a pattern may match during one session.
const MAX_MATCHES: usize = 10_000;

impl Consumer {
    /// Starts a topic watcher, and starts to subscribe to the topics that match now.
    pub(super) async fn watch(&mut self, pattern: TopicPattern) -> Result<(), Refusal> {
        let TopicPattern { namespace, regex } = pattern;
        let request = Command::WatchTopics(message!(command::WatchTopics { namespace, pattern: regex }));

        match self.client.request_locally(&request).await? {
            Command::WatchTopicsSuccess(listing) => self.add_matches(&listing.topics, false),
            other => Err(unexpected(&other)),
        }
    }

    pub(super) fn on_topics_changed(&mut self, update: &command::WatchTopicsUpdate) -> Result<(), Refusal> {
        for name in &update.deleted {
            if let Some(index) = self.find_source(&TopicName::parse(name)?) {
                self.sources[index].is_listed = false;
            }
        }

        self.add_matches(&update.created, true)
    }

    fn find_source(&self, topic: &TopicName) -> Option<usize> {
        let index = self.sources_by_tag.get(&SourceTag::of_topic(topic, true)).copied();
        // The names of two topics can have the same hash.
        index.filter(|index| self.client.topic(*index) == topic)
    }

    /// Adds a source for each topic that has none. `are_new` means that they were created during the session.
    fn add_matches(&mut self, names: &[String], are_new: bool) -> Result<(), Refusal> {
        for name in names {
            let topic = TopicName::parse(name)?;
            match self.find_source(&topic) {
                // If the source is gone, the next tick subscribes again.
                Some(index) => self.sources[index].is_listed = true,
                None if self.sources.len() < MAX_MATCHES => self.add_source(topic, are_new)?,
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
