//! Pulsar's REST producer.

mod avro;
mod exact;
mod schema;

use std::sync::Arc;

use axum::Json;
use axum::body::{Body, Bytes, HttpBody};
use axum::extract::{Path, State};
use axum::http::StatusCode;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use folio_net::websocket::{Draft, Fields, Outcome, ProducerOptions, RestProducer, Routing};
use folio_service::limits;
use folio_service::names::TopicName;
use folio_service::service::Service;
use folio_service::util::lenient;
use folio_wire::protocol::command::ErrorCode;
use serde_json::value::RawValue;
use serde_json::{Value, json};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use self::schema::{Codec, Format};
use super::guard::READ_TIMEOUT;
use super::websocket::{Identified, invalid, refused};
use super::{Access, Admin, Failure, Placement, Routes, TopicPath, parse_body};

const MAX_MESSAGES: usize = 10_000;
/// The number of types and values that one request may visit, to encode or check it by an Avro definition.
const MAX_ENCODING_STEPS: usize = 10_000_000;
/// The `errorCode` of a message that was not stored.
const NOT_STORED: u8 = 2;
const NO_VERSION: i64 = -1;

#[derive(serde::Deserialize)]
#[serde(rename_all = "camelCase")]
struct Request {
    schema_version: Option<i64>,
    key_schema: Option<String>,
    value_schema: Option<String>,
    producer_name: Option<String>,
}

#[derive(serde::Deserialize)]
struct Messages<'a> {
    #[serde(borrow)]
    messages: Vec<&'a RawValue>,
}

#[derive(serde::Deserialize)]
struct PartitionPath {
    partition: Option<u32>,
}

pub(super) fn add_routes(routes: &mut Routes) {
    let path = "/topics/{domain}/{tenant}/{namespace}/{topic}";
    routes.at(path).on(Placement::AnyBroker).post(Access::Produce, publish);
    routes
        .at(&format!("{path}/partitions/{{partition}}"))
        .on(Placement::AnyBroker)
        .post(Access::Produce, publish);
}

/// Returns the maximum size of a request. It has room for the escapes of a JSON payload of the maximum size.
pub(super) fn max_body_bytes(service: &Service) -> usize {
    2 * limits::max_frame_bytes(&service.limits)
}

/// Waits until `budget` has room for `body`, or for `max` bytes if its size is unknown.
pub(super) fn reserve(
    budget: &Arc<Semaphore>,
    body: &Body,
    max: usize,
) -> impl Future<Output = Result<OwnedSemaphorePermit, Failure>> + use<> {
    let bytes = body.size_hint().upper().map_or(max as u64, |bytes| bytes.min(max as u64));
    let acquiring = Arc::clone(budget).acquire_many_owned(bytes.try_into().unwrap_or(u32::MAX));
    async {
        let reason = "the requests in progress have reached `maxMessagePublishBufferSizeInMB`; retry later";
        let permit = timeout(READ_TIMEOUT, acquiring).await.ok().and_then(Result::ok);
        permit.ok_or_else(|| Failure::new(StatusCode::SERVICE_UNAVAILABLE, reason))
    }
}

/// Encodes all messages of `body`, so that an invalid one is refused before any is published.
fn encode(body: &[u8], codec: &Codec, max_bytes: usize) -> Result<Vec<Draft>, Failure> {
    let Messages { messages } = serde_json::from_slice(body)
        .map_err(|error| invalid(format!("the body must have a list of `messages`: {error}")))?;
    if messages.len() > MAX_MESSAGES {
        return Err(invalid(format!("a request must have at most {MAX_MESSAGES} messages")));
    }
    // The defaults of a schema can make the encoded messages larger than their text.
    let mut remaining = 2 * max_bytes.max(body.len());
    let mut budget = MAX_ENCODING_STEPS;
    let value_encoder = codec.value.encoder();
    let key_encoder = codec.key.as_ref().map(Format::encoder);

    let mut encode = |message: &RawValue| {
        let mut fields: Fields = lenient::from_slice(message.get().as_bytes())?;
        let payload = fields.payload.take().ok_or("`payload` is missing")?;
        let payload = value_encoder
            .encode(payload, max_bytes, &mut budget)
            .map_err(|cause| format!("`payload` {cause}"))?;
        let key = key_encoder.as_ref().zip(fields.key.take_if(|_| key_encoder.is_some()));
        let key = key.map(|(encoder, key)| encoder.encode(key, max_bytes, &mut budget)).transpose();
        let key = key.map_err(|cause| format!("`key` {cause}"))?;
        let bytes = payload.len() + key.as_ref().map_or(0, Vec::len);
        remaining =
            remaining.checked_sub(bytes).ok_or("the encoded messages are too large for one request")?;
        let sequence_id = fields.sequence_id;
        let mut draft = fields.into_draft(payload)?;
        draft.sequence_id = sequence_id;
        if let Some(key) = key {
            (draft.key, draft.is_key_base64) = (Some(STANDARD.encode(key)), true);
        }
        Ok::<_, String>(draft)
    };
    let encoded = messages.iter().enumerate().map(|(index, message)| {
        encode(message).map_err(|cause| invalid(format!("message {index}: {cause}; nothing was published")))
    });
    encoded.collect()
}

/// Returns the topic or partition to publish to, and fails if it does not exist.
async fn target(service: &Service, topic: TopicName, partition: Option<u32>) -> Result<TopicName, Failure> {
    // A non-persistent topic exists only while it has clients.
    let count = service.existing_partitions(&topic).await?.or((!topic.is_persistent).then_some(0));
    match (count.ok_or_else(|| Failure::not_found(&topic))?, partition) {
        (_, None) => Ok(topic),
        (count, Some(index)) if index < count => Ok(topic.partition(index)),
        (_, Some(index)) => Err(Failure::not_found(&topic.partition(index))),
    }
}

async fn publish(
    State(Admin { service, encoders, .. }): State<Admin>,
    Identified(caller): Identified,
    Path(path): Path<TopicPath>,
    Path(PartitionPath { partition }): Path<PartitionPath>,
    request: axum::extract::Request,
) -> Result<Json<Value>, Failure> {
    // The guard has limited the size.
    let body: Bytes = axum::body::to_bytes(request.into_body(), usize::MAX).await.map_err(invalid)?;
    let request: Request = parse_body(&body, "an object with `messages`")?;
    let topic = target(&service, path.name()?, partition).await?;
    let codec = schema::choose(&service, &topic, &request).await?;
    let max_bytes = service.limits.max_message_bytes;

    let turn = encoders.acquire().await.expect("the semaphore is never closed");
    let encoding =
        tokio::task::spawn_blocking(move || Ok::<_, Failure>((encode(&body, &codec, max_bytes)?, codec)));
    let (mut drafts, codec) =
        encoding.await.map_err(|error| Failure::new(StatusCode::INTERNAL_SERVER_ERROR, error))??;
    drop(turn);

    let mut options = ProducerOptions::new(Routing::RoundRobin);
    options.name = request.producer_name.filter(|name| !name.is_empty());
    // Concurrent requests with one name take turns.
    options.waits_for_name = options.name.is_some();
    options.may_create = !topic.is_persistent;
    options.schema = codec.schema;
    let is_named = options.name.is_some();
    let producer = RestProducer::open(caller, topic.clone(), options).await.map_err(refused)?;

    let version = codec.version.or_else(|| folio_service::schema::parse_version(producer.schema_version()));
    for draft in &mut drafts {
        // Pulsar's request class writes 0 for "unset". Without a name, it cannot identify a repeated message.
        draft.sequence_id = draft.sequence_id.filter(|id| is_named || *id > 0);
        draft.extras.schema_version = version.map(|number| number.to_be_bytes().to_vec());
    }

    let mut outcomes = producer.publish(drafts).await;
    explain_timeouts(&service, &topic, &mut outcomes).await;
    let results: Vec<_> = outcomes.into_iter().map(describe).collect();
    Ok(Json(
        json!({ "messagePublishResults": results, "schemaVersion": version.map_or(NO_VERSION, u64::cast_signed) }),
    ))
}

/// Adds the reason why the topic holds its producers, if it does, to the first failure that may be a timeout.
async fn explain_timeouts(service: &Service, topic: &TopicName, outcomes: &mut [Outcome]) {
    let mut failures = outcomes.iter_mut().filter_map(|outcome| outcome.as_mut().err());
    if let Some(refusal) = failures.find(|refusal| refusal.code == ErrorCode::ServiceNotReady)
        && let Some(reason) = service.why_producers_wait(&service.topics.parts(topic)).await
    {
        refusal.message = format!("{}. {reason}", refusal.message);
    }
}

fn describe(outcome: Outcome) -> Value {
    match outcome {
        Ok(stored) => {
            let id = format!("{}:{}:{}", stored.ledger, stored.entry, stored.partition.unwrap_or(-1));
            json!({ "messageId": id, "errorCode": 0, "schemaVersion": 0 })
        }
        Err(refusal) => json!({ "errorCode": NOT_STORED, "errorMsg": refusal.message, "schemaVersion": 0 }),
    }
}
