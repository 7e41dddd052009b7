//! Answers the requests for schemas.

use folio_wire::message;
use folio_wire::protocol::command::{self, ErrorCode};
use folio_wire::protocol::{Command, SchemaRequest};

use super::Connection;

impl Connection {
    pub(super) fn on_schema_request(&mut self, request: SchemaRequest) {
        // SKELETON
        let response = match request {
            SchemaRequest::Get(request) => Command::GetSchemaResponse(message!(command::SchemaResponse {
                request_id: request.request_id,
                error: Some(ErrorCode::TopicNotFound.into()),
                message: Some("the topic has no schema".to_owned()),
            })),
            SchemaRequest::GetOrCreate(request) => {
                Command::GetOrCreateSchemaResponse(message!(command::GetOrCreateSchemaResponse {
                    request_id: request.request_id,
                    schema_version: Some(Vec::new()),
                }))
            }
            _ => return,
        };
        self.output.push(&response);
    }
}
