//! Checks each request that names a topic or a namespace against the client's permissions.
//!
//! All other commands name a producer or consumer of the same connection, which was checked when it was
//! created. If a permission that one of them needed is revoked, the connection is closed.

use folio_wire::message;
use folio_wire::protocol::{Command, SchemaRequest, command};

use super::producers::is_stream;
use super::{Connection, lookup};
use crate::names::{TopicName, validate_namespace};
use crate::refusal::Refusal;
use crate::security::Access;

impl Connection {
    /// Returns `true` if the client may send `command`. Otherwise responds with an error.
    pub(super) fn is_allowed(&mut self, command: &Command) -> bool {
        let refused = match command {
            Command::Producer(request) => {
                // A stream can add partitions, and its positions decide which later entries are discarded.
                let access = if is_stream(request) { Access::NamespaceAdmin } else { Access::Produce };
                let mut allowed = self.authorize_topic(access, &request.topic);
                if !request.initial_subscription().is_empty() {
                    allowed = allowed.and_then(|()| self.authorize_topic(Access::Consume, &request.topic));
                }
                allowed.map_err(|refusal| refusal.into_command(request.request_id))
            }
            Command::Subscribe(request) => self
                .authorize_topic(Access::Consume, &request.topic)
                .map_err(|refusal| refusal.into_command(request.request_id)),
            Command::Lookup(request) => self
                .authorize_topic(Access::Lookup, &request.topic)
                .map_err(|refusal| lookup::failed_lookup(request.request_id, refusal)),
            Command::PartitionedMetadata(request) => self
                .authorize_topic(Access::Lookup, &request.topic)
                .map_err(|refusal| lookup::failed_metadata(request.request_id, refusal)),
            Command::GetTopics(request) => validate_namespace(&request.namespace)
                .and_then(|()| self.authorize(Access::Lookup, &request.namespace))
                .map_err(|refusal| refusal.into_command(request.request_id)),
            _ => Ok(()),
        };
        refused.map_err(|response| self.output.push(&response)).is_ok()
    }

    /// Returns `true` if the client may send `request`. Otherwise responds with an error.
    pub(super) fn is_schema_request_allowed(&mut self, request: &SchemaRequest) -> bool {
        let refused = match request {
            SchemaRequest::Get(request) => {
                self.authorize_topic(Access::Lookup, &request.topic).map_err(|refusal| {
                    Command::GetSchemaResponse(message!(command::SchemaResponse {
                        request_id: request.request_id,
                        error: Some(refusal.code.into()),
                        message: Some(refusal.message),
                    }))
                })
            }
            SchemaRequest::GetOrCreate(request) => {
                self.authorize_topic(Access::Produce, &request.topic).map_err(|refusal| {
                    Command::GetOrCreateSchemaResponse(message!(command::GetOrCreateSchemaResponse {
                        request_id: request.request_id,
                        error: Some(refusal.code.into()),
                        message: Some(refusal.message),
                    }))
                })
            }
            _ => return false,
        };
        refused.map_err(|response| self.output.push(&response)).is_ok()
    }

    fn authorize_topic(&mut self, access: Access, topic: &str) -> Result<(), Refusal> {
        if !self.service.security.is_authenticating() {
            return Ok(());
        }
        self.authorize(access, &TopicName::parse(topic)?.namespace)
    }

    fn authorize(&mut self, access: Access, namespace: &str) -> Result<(), Refusal> {
        if self.credentials.is_expired() {
            return Err(Refusal::temporary("the token has expired, and has not been replaced yet"));
        }
        let (service, client) = (&self.service, self.client.address);
        let grant = service
            .security
            .authorize(&service.catalog, &self.credentials.principal, access, namespace)
            .inspect_err(|refusal| tracing::info!(%client, error = refusal.message, "request denied"))?;
        self.grants.extend(grant.filter(|_| access != Access::Lookup));
        Ok(())
    }

    /// Closes the connection if a permission that it has used was revoked.
    pub(super) fn on_permissions_changed(&mut self) {
        let (service, principal) = (&self.service, &self.credentials.principal);
        let revoked = self.grants.iter().find_map(|grant| {
            service.security.authorize(&service.catalog, principal, grant.access, &grant.scope).err()
        });
        if let Some(refusal) = revoked {
            tracing::info!(client = %self.client.address, reason = refusal.message, "connection closed");
            self.drain();
        }
    }
}
