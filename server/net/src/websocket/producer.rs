//! The producer endpoint: each text message is published, and answered with its result.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};

use folio_service::names::TopicName;
use folio_service::refusal::Refusal;
use folio_service::util::lenient;
use serde::Serialize;
use tokio::time::timeout;

use super::client::OPEN_TIMEOUT;
use super::encoding::{CODECS, EncryptionKey, MessageId, decode_base64};
use super::session::{Closure, Endpoint, Outbox};
use super::{Caller, Draft, Fields, ProducerOptions, Publisher};

const MALFORMED_JSON: &str = "send-error:3";
const MALFORMED_PAYLOAD: &str = "send-error:7";
const NOT_STORED: &str = "send-error:8";
/// The size of unread results at which the client's messages are no longer read.
const MAX_RESULT_BYTES: usize = 1 << 20;

/// What the result of a message needs.
struct Tag {
    context: Option<String>,
    /// The `result` if the message fails.
    error: &'static str,
}

/// What is left to read of a message that has a field of the wrong type.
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

pub struct Producer {
    publisher: Publisher<Tag>,
    encryption_keys: Vec<EncryptionKey>,
}

impl Producer {
    /// Opens a producer on each partition of `topic`.
    pub async fn open(
        caller: Arc<Caller>,
        topic: TopicName,
        options: ProducerOptions,
    ) -> Result<Self, Refusal> {
        let encryption_keys = options.encryption_keys.clone();
        let mut publisher = Publisher::new(caller, topic, options).await?;
        publisher.open(usize::MAX).await?;
        Ok(Self { publisher, encryption_keys })
    }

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
        let codec = fields.compression_type.take().map(|name| {
            let known = CODECS.iter().find(|(known, _)| *known == name);
            known.map(|(_, codec)| *codec).ok_or("`compressionType` must be NONE, LZ4, ZLIB, ZSTD or SNAPPY")
        });
        let compression = match (codec.transpose()?, fields.uncompressed_message_size) {
            (Some(codec), Some(bytes)) => Some((codec, bytes)),
            (None | Some(0), None) => None,
            _ => return Err("`compressionType` and `uncompressedMessageSize` need each other".to_owned()),
        };
        let mut draft = Draft { compression, ..fields.into_draft(payload)? };
        draft.extras.encryption_keys.clone_from(&self.encryption_keys);
        draft.extras.encryption_parameter = parameter;
        Ok(draft)
    }

    fn reply(&mut self, outbox: &mut Outbox) -> bool {
        let mut has_replied = false;
        while let Some((Tag { context, error }, outcome)) = self.publisher.take_outcome() {
            has_replied = true;
            outbox.push(&match outcome {
                Ok(stored) => {
                    let (ledger, entry, partition) = (stored.ledger, stored.entry, stored.partition);
                    let message_id =
                        Some(MessageId { ledger, entry, partition, ..MessageId::default() }.text());
                    Reply { result: "ok", message_id, context, ..Reply::default() }
                }
                Err(refusal) => {
                    Reply { result: error, error_msg: Some(refusal.message), context, ..Reply::default() }
                }
            });
        }
        has_replied
    }
}

impl Endpoint for Producer {
    fn wants_input(&self, outbox: &Outbox) -> bool {
        self.publisher.has_capacity() && outbox.bytes() < MAX_RESULT_BYTES
    }

    fn on_text(&mut self, text: &str, _: &mut Outbox) -> Result<(), Closure> {
        let (context, draft) = match lenient::from_slice::<Fields>(text.as_bytes()) {
            Ok(mut fields) => {
                (fields.context.take(), self.draft(fields).map_err(|cause| (MALFORMED_PAYLOAD, cause)))
            }
            Err(cause) => {
                let context =
                    lenient::from_slice::<OnlyContext>(text.as_bytes()).ok().and_then(|only| only.context);
                (context, Err((MALFORMED_JSON, cause)))
            }
        };
        let bytes = context.as_ref().map_or(0, String::len);
        match draft {
            Ok(draft) => self.publisher.send(draft, Tag { context, error: NOT_STORED }, bytes),
            Err((error, cause)) => {
                self.publisher.reject(Refusal::permanent(cause), Tag { context, error }, bytes);
            }
        }
        Ok(())
    }

    fn poll(&mut self, context: &mut Context<'_>, outbox: &mut Outbox) -> Result<bool, Closure> {
        let had_capacity = self.publisher.has_capacity();
        let polled = self.publisher.poll(context);
        // The receipts that have arrived before a failure are still reported.
        let has_replied = self.reply(outbox);
        polled.map(|()| has_replied || self.publisher.has_capacity() != had_capacity)
    }

    fn held_bytes(&self) -> usize {
        self.publisher.held_bytes()
    }

    /// Publishes the messages that have been accepted, because a client need not wait for their results.
    async fn close(&mut self) {
        let published = poll_fn(|context| {
            let has_failed = self.publisher.poll(context).is_err();
            while self.publisher.take_outcome().is_some() {}
            if has_failed || self.publisher.is_empty() { Poll::Ready(()) } else { Poll::Pending }
        });
        let _published = timeout(OPEN_TIMEOUT, published).await;
        self.publisher.close().await;
    }
}
