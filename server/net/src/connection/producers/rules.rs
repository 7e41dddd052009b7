//! The limits and policies that each message of a producer must meet. Replicated messages are exempt.

use folio_broker::unstable::EntryLimits;
use folio_service::limits::ENTRY_PADDING;
use folio_service::names::TopicName;
use folio_service::policy::table::admission::MAX_MESSAGE_SIZE;
use folio_service::refusal::Refusal;
use folio_service::service::Service;
use folio_service::service::admission::unencrypted;
use folio_wire::Entry;
use tokio::sync::watch;

const TOO_LARGE: &str = "Exceed maximum message size";

pub(in crate::connection) struct MessageRules {
    topic: TopicName,
    /// The server's `maxMessageSize`.
    max_payload_bytes: usize,
    /// Tells when the fields below must be read again.
    changes: watch::Receiver<()>,
    /// 0 means no limit.
    max_bytes: u32,
    requires_encryption: bool,
}

impl MessageRules {
    pub(super) fn new(service: &Service, topic: TopicName) -> Self {
        let mut rules = Self {
            topic,
            max_payload_bytes: service.limits.max_message_bytes,
            changes: service.catalog.changes(),
            max_bytes: 0,
            requires_encryption: false,
        };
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

    /// Checks an entry whose checksum has been verified. As in Pulsar, the topic's limit does not apply to a chunk.
    pub(in crate::connection) fn check(&self, entry: &[u8]) -> Result<(), Refusal> {
        if entry.len() > self.max_payload_bytes {
            self.check_receivable(entry)?;
        }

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
            .with_phrase(TOO_LARGE));
        }
        Ok(())
    }

    /// Fails if any client would discard `entry` or refuse its frame, here or in a cluster with the same limit.
    #[cold]
    fn check_receivable(&self, entry: &[u8]) -> Result<(), Refusal> {
        let Entry { metadata, payload, .. } = Entry::parse_trusted(entry).map_err(Refusal::permanent)?;
        let max = self.max_payload_bytes;
        let limits = EntryLimits { max_entry_bytes: max + ENTRY_PADDING, ..EntryLimits::of_payload(max) };

        // A batch that is partly acknowledged is redelivered with one bit for each message.
        let ack_set_words = metadata.messages_in_batch.map_or(0, |count| count.div_ceil(u64::BITS));
        if limits.beside_ack_set(ack_set_words as usize).allow(entry) {
            return Ok(());
        }

        let cause = format!(
            "the message has {} bytes of payload and {} of metadata, but the server's `maxMessageSize` is {max}",
            payload.len(),
            entry.len() - payload.len()
        );
        Err(Refusal::permanent(cause).with_phrase(TOO_LARGE))
    }
}
