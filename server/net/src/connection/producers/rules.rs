//! The policies that each message of a producer must meet. Replicated messages are exempt.

use folio_service::names::TopicName;
use folio_service::policy::table::admission::MAX_MESSAGE_SIZE;
use folio_service::refusal::Refusal;
use folio_service::service::Service;
use folio_service::service::admission::unencrypted;
use folio_wire::Entry;
use tokio::sync::watch;

pub(in crate::connection) struct MessageRules {
    topic: TopicName,
    /// Tells when the other fields must be read again.
    changes: watch::Receiver<()>,
    /// 0 means no limit.
    max_bytes: u32,
    requires_encryption: bool,
}

impl MessageRules {
    pub(super) fn new(service: &Service, topic: TopicName) -> Self {
        let mut rules =
            Self { topic, changes: service.catalog.changes(), max_bytes: 0, requires_encryption: false };
        rules.read(service);
        rules
    }

    #[cold]
    fn read(&mut self, service: &Service) {
        self.changes.mark_unchanged();
        self.max_bytes = service.policies.get(&MAX_MESSAGE_SIZE, &self.topic).unwrap_or(0);
        self.requires_encryption = service.requires_encryption(&self.topic);
    }

    /// Reads the policies again if they have changed, and returns `true` if any of them restricts messages.
    #[inline]
    pub(in crate::connection) fn refresh(&mut self, service: &Service) -> bool {
        if self.changes.has_changed().unwrap_or(false) {
            self.read(service);
        }
        self.max_bytes > 0 || self.requires_encryption
    }

    /// Checks an entry whose checksum has been verified. As in Pulsar, a chunk may have any size.
    pub(in crate::connection) fn check(&self, entry: &[u8]) -> Result<(), Refusal> {
        let (bytes, max) = (entry.len(), self.max_bytes as usize);
        let is_large = max > 0 && bytes > max;
        if !is_large && !self.requires_encryption {
            return Ok(());
        }
        let metadata = Entry::parse_trusted(entry).map_err(Refusal::permanent)?.metadata;
        if self.requires_encryption && !metadata.is_encrypted() {
            return Err(unencrypted(&self.topic));
        }
        if is_large && metadata.chunks.unwrap_or(1) <= 1 {
            return Err(Refusal::permanent(format!(
                "the message has {bytes} bytes with its metadata, but the `maxMessageSize` of {} is {max}",
                self.topic
            ))
            .with_phrase("Exceed maximum message size"));
        }
        Ok(())
    }
}
