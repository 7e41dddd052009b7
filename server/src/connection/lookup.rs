//! Answers requests about topics: their broker, partitions, schemas and names.

use std::sync::Arc;

use folio_wire::message;
use folio_wire::protocol::Command;
use folio_wire::protocol::command::{self, ErrorCode, LookupOutcome, TopicFilter};

use super::Connection;
use crate::names::{TopicName, validate_namespace};
use crate::refusal::Refusal;

/// The maximum number of listings in progress on a connection. Each response can fill a frame.
const MAX_LISTINGS: usize = 16;

impl Connection {
    pub(super) fn lookup(&self, request: &command::Lookup) -> Command {
        let request_id = request.request_id;
        Command::LookupResponse(match TopicName::parse(&request.topic) {
            // The client may have come through a mapped port, so it must keep using its own address.
            Ok(_) => message!(command::LookupResponse {
                request_id,
                outcome: Some(LookupOutcome::Connect.into()),
                broker_url: Some(format!("pulsar://{}", self.address)),
                authoritative: Some(true),
                proxy_through_service_url: Some(true),
            }),
            Err(refusal) => message!(command::LookupResponse {
                request_id,
                outcome: Some(LookupOutcome::Failed.into()),
                error: Some(refusal.code.into()),
                message: Some(refusal.message),
            }),
        })
    }

    pub(super) fn on_partitioned_metadata(&mut self, request: &command::PartitionedMetadata) {
        let (request_id, may_be_missing) = (request.request_id, request.auto_creation());
        let (service, name) = (Arc::clone(&self.service), TopicName::parse(&request.topic));
        let partitions = async move {
            let name = name?;
            if may_be_missing {
                return Ok(service.catalog.partitions(&name));
            }
            let missing = || Refusal::new(ErrorCode::TopicNotFound, format!("{name} does not exist"));
            service.existing_partitions(&name).await?.ok_or_else(missing)
        };
        self.respond_later(request_id, async move {
            Ok(Command::PartitionedMetadataResponse(match partitions.await {
                Ok(partitions) => message!(command::PartitionedMetadataResponse {
                    request_id,
                    failed: Some(false),
                    partitions: Some(partitions),
                }),
                Err(refusal) => message!(command::PartitionedMetadataResponse {
                    request_id,
                    failed: Some(true),
                    error: Some(refusal.code.into()),
                    message: Some(refusal.message),
                }),
            }))
        });
    }

    /// Lists a namespace for a pattern subscription. The client applies the pattern.
    pub(super) fn on_get_topics(&mut self, request: command::GetTopics) {
        let (service, request_id) = (Arc::clone(&self.service), request.request_id);
        if self.listings >= MAX_LISTINGS {
            return self.refuse(request_id, Refusal::temporary("too many topic listings are in progress"));
        }
        self.listings += 1;
        self.respond_later(request_id, async move {
            validate_namespace(&request.namespace)?;
            let is_listed = |name: &TopicName| match request.filter() {
                TopicFilter::Persistent => name.is_persistent,
                TopicFilter::NonPersistent => !name.is_persistent,
                _ => true,
            };
            let names = service.topics(&request.namespace).await?.into_iter().filter(is_listed);
            let topics: Vec<_> = names.map(|name| name.to_string()).collect();
            // Each name has a key and a length of up to 3 bytes.
            if topics.iter().map(|name| name.len() + 3).sum::<usize>() > service.limits.max_message_bytes {
                return Err(Refusal::permanent("the names of the namespace's topics exceed the frame size"));
            }
            Ok(Command::GetTopicsResponse(message!(command::GetTopicsResponse { request_id, topics })))
        });
    }
}

/// Returns the response for a topic without a schema. There is no schema registry, so no topic has one.
pub(super) fn no_schema(request_id: u64) -> Command {
    Command::GetSchemaResponse(message!(command::SchemaResponse {
        request_id,
        error: Some(ErrorCode::TopicNotFound.into()),
        message: Some("the topic has no schema: Folio has no schema registry".to_owned()),
    }))
}

/// Returns the response that lets a producer publish without a schema version.
///
/// Java clients fail if the version is absent. Go clients store an empty one in their messages, and then fail
/// to look it up.
pub(super) fn unversioned_schema(request_id: u64, is_go_client: bool) -> Command {
    Command::GetOrCreateSchemaResponse(message!(command::GetOrCreateSchemaResponse {
        request_id,
        schema_version: (!is_go_client).then(Vec::new),
    }))
}
