//! Answers the requests for schemas.

use std::sync::Arc;

use folio_service::names::TopicName;
use folio_service::refusal::Refusal;
use folio_service::schema::{self, Origin};
use folio_service::service::Service;
use folio_wire::message;
use folio_wire::protocol::command::{self, ErrorCode};
use folio_wire::protocol::{Command, SchemaRequest};

use super::Connection;
use super::producers::ProducerPhase;

impl Connection {
    pub(super) fn on_schema_request(&mut self, request: SchemaRequest) {
        let service = Arc::clone(&self.service);
        match request {
            SchemaRequest::Get(request) => self.respond_later(request.request_id, async move {
                let response = get(&service, &request).await.unwrap_or_else(|refusal| {
                    message!(command::SchemaResponse {
                        request_id: request.request_id,
                        error: Some(refusal.code.into()),
                        message: Some(refusal.message),
                    })
                });
                Ok(Command::GetSchemaResponse(response))
            }),
            SchemaRequest::GetOrCreate(request) => {
                let origin = self.origin();
                self.respond_later(request.request_id, async move {
                    let mut response =
                        message!(command::GetOrCreateSchemaResponse { request_id: request.request_id });
                    match get_or_create(&service, &request, origin).await {
                        Ok(version) => response.schema_version = Some(version),
                        Err(refusal) => {
                            response.error = Some(refusal.code.into());
                            response.message = Some(refusal.message);
                        }
                    }
                    Ok(Command::GetOrCreateSchemaResponse(response))
                });
            }
            _ => {}
        }
    }

    /// Returns the sender of this connection's schemas. A replicator's connections have no other producers.
    fn origin(&self) -> Origin {
        let is_stream = |state: &_| matches!(state, ProducerPhase::Stream(stream) if stream.is_from_folio());
        if self.producers.values().any(|slot| is_stream(&slot.state)) {
            Origin::Replicator
        } else {
            Origin::Client
        }
    }
}

async fn get(service: &Service, request: &command::GetSchema) -> Result<command::SchemaResponse, Refusal> {
    let name = TopicName::parse(&request.topic)?;
    // Clients take this code to mean "no schema", and then decode with their own. Messages from before the
    // registry rely on that, because their version can be empty.
    let missing = || Refusal::new(ErrorCode::TopicNotFound, format!("{name} has no such schema"));
    let schemas = service.schemas.of(&name);
    let version = match &request.schema_version {
        None => schemas.get(None).await?.ok_or_else(missing)?,
        Some(bytes) => {
            // A message that names a version was written with that schema, so no other may decode it.
            let number = schema::parse_version(bytes).ok_or_else(missing)?;
            let unknown = || {
                Refusal::new(ErrorCode::IncompatibleSchema, format!("{name} has no schema version {number}"))
            };
            schemas.get_stored(number).await?.ok_or_else(unknown)?
        }
    };
    Ok(message!(command::SchemaResponse {
        request_id: request.request_id,
        schema: Some(version.definition.to_command(schemas.name())),
        schema_version: Some(version.number.to_be_bytes().to_vec()),
    }))
}

async fn get_or_create(
    service: &Service,
    request: &command::GetOrCreateSchema,
    origin: Origin,
) -> Result<Vec<u8>, Refusal> {
    let name = TopicName::parse(&request.topic)?;
    service.catalog.refresh().await?;
    if service.existing_partitions(&name).await?.is_none() {
        return Err(Refusal::new(ErrorCode::TopicNotFound, format!("Topic {name} does not exist")));
    }
    service.schemas.get_or_create(&name, &request.schema, origin).await
}
