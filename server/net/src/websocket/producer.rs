//! The producer endpoint: each text message is published, and answered with its result.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};

use folio_service::limits::Share;
use folio_service::names::TopicName;
use folio_service::refusal::Refusal;
use folio_service::util::{duplicates, lenient};
use futures_util::future::BoxFuture;
use serde::Serialize;
use tokio::time::timeout;

use super::client::OPEN_TIMEOUT;
use super::closure::Closure;
use super::draft::Compression;
use super::encoding::{CODECS, EncryptionKey, MessageId, decode_base64};
use super::outbox::Outbox;
use super::publisher::Publisher;
use super::session::Endpoint;
use super::{Caller, Draft, Fields, Outcome, ProducerOptions, Stored};

const MALFORMED_JSON: &str = "send-error:3";
const MALFORMED_PAYLOAD: &str = "send-error:7";
const NOT_STORED: &str = "send-error:8";
/// The size of unread results at which the client's messages are no longer read.
const MAX_RESULT_BYTES: usize = 1 << 20;

/// The parts of a reply that are known before the message's outcome.
struct ReplyTag {
    context: Option<String>,
    /// The reply's `result` if the message fails.
    failure_result: &'static str,
}

impl ReplyTag {
    fn memory_bytes(&self) -> usize {
        self.context.as_ref().map_or(0, String::len)
    }

    fn into_reply(self, outcome: Outcome) -> Reply {
        let reply = Reply { context: self.context, ..Reply::default() };
        match outcome {
            Ok(Stored { ledger, entry, partition }) => {
                let id = MessageId { ledger, entry, partition, ..MessageId::default() };
                Reply { result: "ok", message_id: Some(id.to_base64()), ..reply }
            }
            Err(refusal) => Reply { result: self.failure_result, error_msg: Some(refusal.message), ..reply },
        }
    }
}

/// Reads the `context` of a message whose other fields cannot be parsed.
#[derive(serde::Deserialize)]
struct OnlyContext {
    context: Option<String>,
}

#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct Reply {
    result: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    error_msg: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    message_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    context: Option<String>,
    /// Always 0, like the next field. Pulsar sends both.
    error_code: u8,
    schema_version: u8,
}

pub(super) struct Producer {
    publisher: Publisher<ReplyTag>,
    encryption_keys: Vec<EncryptionKey>,
    caller: Arc<Caller>,
    /// This producer's part of the messages that have no receipt, as of its last turn.
    pending: Share,
    _counted: Share,
}

impl Producer {
    /// Opens a producer on each partition of `topic`.
    pub(super) async fn open(
        caller: Arc<Caller>,
        topic: TopicName,
        options: ProducerOptions,
    ) -> Result<Self, Refusal> {
        let encryption_keys = options.encryption_keys.clone();
        let mut publisher = Publisher::new(Arc::clone(&caller), topic, options).await?;
        publisher.open(usize::MAX).await?;

        let buffers = &caller.service().buffers;
        let pending = buffers.websocket_pending.add(0);
        let counted = buffers.websocket_producers.add(1);
        Ok(Self { publisher, encryption_keys, caller, pending, _counted: counted })
    }

    /// Returns `true` if neither this producer nor all of them together have too many messages without a receipt.
    ///
    /// At the total, a producer still gets an equal share, so that those of a throttled topic do not hold up the rest.
    /// One that waits therefore has messages of its own, whose outcomes wake it.
    fn has_capacity(&self) -> bool {
        let service = self.caller.service();
        let max_bytes = service.limits.max_buffered_bytes;
        let has_room = service.buffers.websocket_pending.get() < max_bytes
            || self.publisher.buffered_bytes()
                <= max_bytes / service.buffers.websocket_producers.get().max(1);
        has_room && self.publisher.has_capacity()
    }

    /// Decodes the fields of a message. The error says which field is invalid.
    fn draft(&self, mut fields: Fields) -> Result<Draft, String> {
        let decode = |name: &str, text: &str| {
            decode_base64(text).map_err(|error| format!("`{name}` must be encoded as Base64: {error}"))
        };

        let payload = decode("payload", &fields.payload.take().ok_or("`payload` is missing")?)?;
        if self.encryption_keys.is_empty() {
            return fields.into_draft(payload);
        }

        // The client has compressed and encrypted the payload, and describes how.
        let parameter =
            fields.encryption_param.take().map(|text| decode("encryptionParam", &text)).transpose()?;
        let compression = take_compression(&mut fields)?;

        let mut draft = Draft { compression, ..fields.into_draft(payload)? };
        draft.extras.encryption_keys.clone_from(&self.encryption_keys);
        draft.extras.encryption_parameter = parameter;
        Ok(draft)
    }

    /// Fails a message without publishing it. Its reply still follows the replies to earlier messages.
    fn reject(&mut self, context: Option<String>, failure_result: &'static str, cause: String) {
        let tag = ReplyTag { context, failure_result };
        let tag_bytes = tag.memory_bytes();
        self.publisher.reject(Refusal::permanent(cause), tag, tag_bytes);
    }

    /// Queues a reply for each available outcome. Returns `true` if there was any.
    fn queue_replies(&mut self, outbox: &mut Outbox) -> bool {
        let mut has_replied = false;
        while let Some((tag, outcome)) = self.publisher.take_outcome() {
            outbox.push(&tag.into_reply(outcome));
            has_replied = true;
        }
        has_replied
    }
}

/// Removes the codec from `fields`, and returns it with the uncompressed size.
fn take_compression(fields: &mut Fields) -> Result<Option<Compression>, &'static str> {
    let codec = fields.compression_type.take().map(|name| {
        let known = CODECS.iter().find(|(known, _)| *known == name);
        known.map(|(_, codec)| *codec).ok_or("`compressionType` must be NONE, LZ4, ZLIB, ZSTD or SNAPPY")
    });

    match (codec.transpose()?, fields.uncompressed_message_size) {
        (Some(codec), Some(uncompressed_bytes)) => Ok(Some(Compression { codec, uncompressed_bytes })),
        (None | Some(0), None) => Ok(None),
        _ => Err("`compressionType` and `uncompressedMessageSize` need each other"),
    }
}

impl Endpoint for Producer {
    fn wants_input(&self, outbox: &Outbox) -> bool {
        self.has_capacity() && outbox.bytes() < MAX_RESULT_BYTES
    }

    fn on_text(&mut self, text: &str, _: &mut Outbox) -> Result<(), Closure> {
        let parsed =
            duplicates::refuse(text.as_bytes()).and_then(|()| lenient::from_slice::<Fields>(text.as_bytes()));
        let mut fields = match parsed {
            Ok(fields) => fields,
            Err(cause) => {
                // The context lets the client match the failure with its message.
                let salvaged = lenient::from_slice::<OnlyContext>(text.as_bytes()).ok();
                self.reject(salvaged.and_then(|message| message.context), MALFORMED_JSON, cause);
                return Ok(());
            }
        };

        let context = fields.context.take();
        match self.draft(fields) {
            Ok(draft) => {
                let tag = ReplyTag { context, failure_result: NOT_STORED };
                let tag_bytes = tag.memory_bytes();
                self.publisher.send(draft, tag, tag_bytes);
            }
            Err(cause) => self.reject(context, MALFORMED_PAYLOAD, cause),
        }
        Ok(())
    }

    fn poll(&mut self, context: &mut Context<'_>, outbox: &mut Outbox) -> Result<bool, Closure> {
        let had_capacity = self.has_capacity();
        let polled = self.publisher.poll(context);

        // The receipts that have arrived before a failure are still reported.
        let has_replied = self.queue_replies(outbox);
        polled?;

        self.pending.set(self.publisher.buffered_bytes());

        // The session does not poll its input without capacity, so it needs a turn when capacity returns.
        Ok(has_replied || self.has_capacity() != had_capacity)
    }

    fn buffered_bytes(&self) -> usize {
        self.publisher.buffered_bytes()
    }

    fn unstored_bytes(&self) -> usize {
        self.publisher.buffered_bytes()
    }

    /// Publishes the messages that have been accepted, because a client need not wait for their results.
    fn close(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let published = poll_fn(|context| {
                let has_failed = self.publisher.poll(context).is_err();
                while self.publisher.take_outcome().is_some() {}
                if has_failed || self.publisher.is_empty() { Poll::Ready(()) } else { Poll::Pending }
            });
            let _published = timeout(OPEN_TIMEOUT, published).await;

            self.publisher.close().await;
        })
    }
}
