//! Checks each request that names a topic or a namespace against the client's permissions.
//!
//! A transaction is checked against the role that has begun it. All other commands name a producer or consumer of the same connection, which was checked when it was
//! created. If a permission that one of them needed is revoked, the connection is closed.
//!
//! In a cluster, a permission may just have been granted through another broker. A request is therefore
//! denied only after the catalogue has been refreshed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use folio_broker::ledger::detach;
use folio_service::names::{TopicName, validate_namespace};
use folio_service::refusal::Refusal;
use folio_service::security::{Access, Resource};
use folio_service::service::Service;
use folio_wire::message;
use folio_wire::protocol::command::{self, ErrorCode};
use folio_wire::protocol::{Command, SchemaRequest};

use super::mailbox::Event;
use super::producers::is_stream;
use super::{Connection, NO_REQUEST, Phase, layout, lookup};

/// A command of a client that has completed the handshake, other than `SEND`.
#[expect(clippy::large_enum_variant, reason = "boxing would allocate for each acknowledgement")]
pub(super) enum Request {
    Command(Command),
    Schema(SchemaRequest),
}

impl Request {
    /// Returns what the request does, as Pulsar's denial names it.
    fn operation(&self) -> &'static str {
        match self {
            Self::Command(Command::Producer(_)) => "Produce",
            Self::Command(Command::Subscribe(_)) => "subscribe",
            Self::Command(Command::Lookup(_)) => "Lookup",
            Self::Command(Command::PartitionedMetadata(_)) => "Get Partition Metadata",
            Self::Command(Command::GetTopics(_)) => "GetTopicsOfNamespace",
            _ => "make this request",
        }
    }

    /// Returns the response that refuses the request.
    fn refuse(&self, mut refusal: Refusal) -> Command {
        if refusal.code == ErrorCode::Authorization {
            refusal = refusal.with_phrase(format_args!("Client is not authorized to {}", self.operation()));
        }

        let (error, message) = (Some(refusal.code.into()), Some(refusal.message.clone()));
        match self {
            Self::Command(Command::Producer(request)) => refusal.into_command(request.request_id),
            Self::Command(Command::Subscribe(request)) => refusal.into_command(request.request_id),
            Self::Command(Command::GetTopics(request)) => refusal.into_command(request.request_id),
            Self::Command(Command::WatchTopics(request)) => refusal.into_command(request.request_id),
            Self::Command(Command::WatchLayout(request)) => {
                layout::failed_layout(request.session_id, refusal)
            }
            Self::Command(Command::Lookup(request)) => lookup::failed_lookup(request.request_id, refusal),
            Self::Command(Command::PartitionedMetadata(request)) => {
                lookup::failed_metadata(request.request_id, refusal)
            }
            Self::Schema(SchemaRequest::Get(request)) => {
                let request_id = request.request_id;
                Command::GetSchemaResponse(message!(command::SchemaResponse { request_id, error, message }))
            }
            Self::Schema(SchemaRequest::GetOrCreate(request)) => {
                let request_id = request.request_id;
                let response = message!(command::GetOrCreateSchemaResponse { request_id, error, message });
                Command::GetOrCreateSchemaResponse(response)
            }
            _ => refusal.into_command(NO_REQUEST),
        }
    }
}

impl Connection {
    /// Handles `request` if the client may send it, and otherwise responds with an error.
    pub(super) fn on_request(&mut self, request: Request) {
        match self.authorize_request(&request) {
            Err(refusal) if refusal.code == ErrorCode::Authorization && !self.service.member.is_single() => {
                self.requests += 1;
                let (service, mailbox) = (Arc::clone(&self.service), Arc::clone(&self.mailbox));
                detach(async move {
                    let refreshed = service.catalog.refresh().await;
                    mailbox.post(Event::Refreshed(Box::new((request, refreshed))));
                });
            }
            authorized => self.handle_request(request, authorized),
        }
    }

    pub(super) fn on_refreshed(&mut self, request: Request, refreshed: Result<(), Refusal>) {
        self.requests -= 1;
        if self.phase == Phase::Open {
            let authorized = refreshed.and_then(|()| self.authorize_request(&request));
            self.handle_request(request, authorized);
        }
    }

    fn handle_request(&mut self, request: Request, authorized: Result<(), Refusal>) {
        match (authorized, request) {
            (Ok(()), Request::Command(command)) => self.handle_command(command),
            (Ok(()), Request::Schema(request)) => self.on_schema_request(request),
            (Err(refusal), ref request @ Request::Command(Command::Subscribe(ref subscribe))) => {
                self.refuse_consumer(subscribe.consumer_id, &request.refuse(refusal));
            }
            (Err(refusal), request) => self.output.push(&request.refuse(refusal)),
        }
    }

    pub(super) fn authorize_request(&mut self, request: &Request) -> Result<(), Refusal> {
        let (access, topic) = match request {
            // Any role may begin a transaction.
            Request::Command(
                Command::Lookup(command::Lookup { topic, .. })
                | Command::PartitionedMetadata(command::PartitionedMetadata { topic, .. }),
            ) if self.service.is_coordinator(topic) => return Ok(()),
            Request::Command(Command::Subscribe(request)) => return self.authorize_consumer(request),
            Request::Command(Command::Producer(request)) => {
                // A stream can add partitions, and its positions decide which later entries are discarded.
                let access = if is_stream(request) { Access::NamespaceAdmin } else { Access::Produce };
                if request.initial_subscription().is_empty() {
                    (access, &request.topic)
                } else {
                    self.authorize_topic(access, &request.topic)?;
                    self.authorize_subscription(&request.topic, request.initial_subscription())?;
                    (Access::Consume, &request.topic)
                }
            }
            Request::Command(Command::Lookup(request)) => (Access::Lookup, &request.topic),
            Request::Command(Command::PartitionedMetadata(request)) => (Access::Lookup, &request.topic),
            Request::Command(Command::WatchLayout(request)) => (Access::Lookup, &request.topic),
            Request::Command(
                Command::GetTopics(command::GetTopics { namespace, .. })
                | Command::WatchTopics(command::WatchTopics { namespace, .. }),
            ) => {
                validate_namespace(namespace)?;
                return self.authorize(Access::Lookup, namespace);
            }
            Request::Command(_) => return Ok(()),
            Request::Schema(SchemaRequest::Get(request)) => (Access::Lookup, &request.topic),
            Request::Schema(SchemaRequest::GetOrCreate(request)) => (Access::Produce, &request.topic),
            Request::Schema(_) => return Err(Refusal::permanent("the schema request is not supported")),
        };
        self.authorize_topic(access, topic)
    }

    pub(super) fn authorize_topic(&mut self, access: Access, topic: &str) -> Result<(), Refusal> {
        if !self.service.security.is_authenticating() {
            return Ok(());
        }
        let name = TopicName::parse(topic)?;
        self.authorize_resource(access, &Resource::of_topic(&name, self.service.topics.is_partition(&name)))
    }

    /// Returns `true` if the client could consume `subscription`. The connection does not depend on that permission.
    pub(super) fn may_consume(&self, name: &TopicName, subscription: &str) -> bool {
        let Service { security, catalog, topics, .. } = &*self.service;
        let resource = Resource::of_topic(name, topics.is_partition(name));

        security.authorize(catalog, &self.credentials.principal, Access::Consume, &resource).is_ok()
            && self.authorize_subscription(&name.to_string(), subscription).is_ok()
    }

    /// Checks that `subscription` is not reserved for other roles. With authorization, returns the namespace.
    fn authorize_subscription(&self, topic: &str, subscription: &str) -> Result<Option<String>, Refusal> {
        let (service, principal) = (&self.service, &self.credentials.principal);
        if !service.settings.security.is_authorizing() {
            return Ok(None);
        }
        let namespace = TopicName::parse(topic)?.namespace;
        service
            .security
            .authorize_subscriptions(&service.catalog, principal, &namespace, |name| name == subscription)
            .inspect_err(|refusal| self.log_denial(refusal))?;
        Ok(Some(namespace))
    }

    /// Checks a consumer, and records its subscription, which may be reserved for other roles later.
    fn authorize_consumer(&mut self, request: &command::Subscribe) -> Result<(), Refusal> {
        self.authorize_topic(Access::Consume, &request.topic)?;
        let Some(namespace) = self.authorize_subscription(&request.topic, &request.subscription)? else {
            return Ok(());
        };
        let (id, used) = (request.consumer_id, (namespace, request.subscription.clone()));
        // The existing consumer would continue under the name of a subscription that it does not read.
        if self.consumers.contains_key(&id) && self.subscriptions.get(&id) != Some(&used) {
            return Err(Refusal::permanent("the consumer ID is in use for another subscription"));
        }
        if self.subscriptions.len() > 2 * self.consumers.len() {
            self.subscriptions.retain(|id, _| self.consumers.contains_key(id));
        }
        self.subscriptions.insert(id, used);
        Ok(())
    }

    fn log_denial(&self, refusal: &Refusal) {
        tracing::info!(client = %self.client.address, error = refusal.message, "request denied");
    }

    fn authorize(&mut self, access: Access, namespace: &str) -> Result<(), Refusal> {
        self.authorize_resource(access, &Resource::Scope(namespace.to_owned()))
    }

    pub(super) fn check_token(&self) -> Result<(), Refusal> {
        if self.credentials.is_expired() {
            return Err(Refusal::temporary("the token has expired, and has not been replaced yet"));
        }
        Ok(())
    }

    fn authorize_resource(&mut self, access: Access, resource: &Resource) -> Result<(), Refusal> {
        self.check_token()?;
        let service = &self.service;
        let grant = service
            .security
            .authorize(&service.catalog, &self.credentials.principal, access, resource)
            .inspect_err(|refusal| self.log_denial(refusal))?;
        self.grants.extend(grant.filter(|_| access != Access::Lookup));
        Ok(())
    }

    /// Closes the connection if a permission that it has used was revoked, or a subscription reserved.
    pub(super) fn on_permissions_changed(&mut self) {
        let (service, principal) = (&self.service, &self.credentials.principal);
        let revoked = self
            .grants
            .iter()
            .find_map(|grant| service.security.check_grant(&service.catalog, principal, grant).err());
        let mut in_use = BTreeMap::<&str, BTreeSet<&str>>::new();
        for (namespace, name) in self.consumers.keys().filter_map(|id| self.subscriptions.get(id)) {
            in_use.entry(namespace).or_default().insert(name);
        }
        let revoked = revoked.or_else(|| {
            in_use.iter().find_map(|(namespace, names)| {
                let is_used = |name: &str| names.contains(name);
                service
                    .security
                    .authorize_subscriptions(&service.catalog, principal, namespace, is_used)
                    .err()
            })
        });
        if let Some(refusal) = revoked {
            tracing::info!(client = %self.client.address, reason = refusal.message, "connection closed");
            self.drain();
        }
    }
}
