//! Answers requests about topics: their broker, partitions and names.

use std::sync::Arc;

use folio_service::cluster::{Owner, Urls};
use folio_service::names::{TopicName, validate_namespace};
use folio_service::refusal::Refusal;
use folio_service::replication::REPLICATOR_NAME;
use folio_wire::message;
use folio_wire::protocol::Command;
use folio_wire::protocol::command::{self, ErrorCode, LookupOutcome, TopicFilter};

use super::Connection;

/// The maximum number of listings in progress on a connection. Each response can fill a frame.
const MAX_LISTINGS: usize = 16;

impl Connection {
    pub(super) fn on_lookup(&mut self, request: &command::Lookup) {
        let request_id = request.request_id;
        let name = match TopicName::parse(&request.topic) {
            Ok(name) => name,
            Err(refusal) => return self.output.push(&failed_lookup(request_id, refusal)),
        };
        let settings = &self.service.settings;
        let listener = settings.external_listener(request.listener_name()).map(str::to_owned);
        let own = self.service.member.own_urls().or_else(|| {
            let is_named = listener.is_some() && !settings.advertised_listeners.is_empty();
            is_named.then(|| Urls::default().with_listeners(settings))
        });
        let (address, is_proxied) = (self.client.server_address, own.is_none());
        // A replicator would open a second connection to ask for the broker that the URLs name.
        let has_urls = !self.client.version.starts_with(REPLICATOR_NAME);
        // The client may have come through a mapped port, so it must keep using its own address.
        let same_address = move || {
            let url = |scheme| has_urls.then(|| format!("{scheme}://{address}"));
            (url("pulsar"), url("pulsar+ssl"))
        };
        let is_coordinator = self.service.is_coordinator(&request.topic);
        if is_proxied && settings.creates_namespaces {
            return self.output.push(&found(request_id, same_address(), true));
        }
        let is_relayed = settings.storage.relays && request.listener_name().is_empty();
        let (service, has_tls) = (Arc::clone(&self.service), self.client.has_tls);
        let owner_urls = async move {
            if !service.settings.creates_namespaces && !is_coordinator {
                service.catalog.refresh().await?;
                service.check_namespace_of(&name).await?;
            }
            let Some(own) = own else { return Ok(same_address()) };
            let owner = if is_coordinator { Owner::This } else { service.member.owner(&name).await? };
            let urls = if let Owner::Other(urls) = owner { urls } else { own };
            let listener = listener.filter(|_| !urls.listeners.is_empty());
            let urls = urls.of_listener(listener.as_deref())?;
            let (url, setting) = if has_tls {
                (&urls.binary_tls, "brokerServicePortTls")
            } else {
                (&urls.binary, "brokerServicePort")
            };
            if let (None, Some(listener)) = (url, listener) {
                let scheme = if has_tls { "pulsar+ssl" } else { "pulsar" };
                return Err(Refusal::temporary(format!("the listener `{listener}` has no {scheme}:// URL")));
            }
            if url.is_none() {
                return Err(Refusal::temporary(format!("the broker that owns {name} has no `{setting}`")));
            }
            Ok(if is_relayed { in_both_schemes(urls) } else { (urls.binary, urls.binary_tls) })
        };
        self.respond_later(request_id, async move {
            Ok(match owner_urls.await {
                Ok(urls) => found(request_id, urls, is_proxied || is_relayed),
                Err(refusal) => failed_lookup(request_id, refusal),
            })
        });
    }

    pub(super) fn on_partitioned_metadata(&mut self, request: &command::PartitionedMetadata) {
        let (request_id, may_be_missing) = (request.request_id, request.auto_creation());
        let (service, name) = (Arc::clone(&self.service), TopicName::parse(&request.topic));
        let is_coordinator = service.is_coordinator(&request.topic);
        let partitions = async move {
            let name = name?;
            if is_coordinator {
                return Ok(name.parent().is_none().into());
            }
            service.catalog.refresh().await?;
            if may_be_missing {
                // At the limit on topics, Pulsar makes the client retry this request, unlike the others.
                return service.partitions_on_first_use(&name).await.map_err(|refusal| {
                    if refusal.is_limit() { Refusal::temporary(refusal.message) } else { refusal }
                });
            }
            let missing = || Refusal::new(ErrorCode::TopicNotFound, format!("Topic {name} does not exist"));
            service.existing_partitions(&name).await?.ok_or_else(missing)
        };
        self.respond_later(request_id, async move {
            Ok(match partitions.await {
                Ok(partitions) => {
                    Command::PartitionedMetadataResponse(message!(command::PartitionedMetadataResponse {
                        request_id,
                        failed: Some(false),
                        partitions: Some(partitions),
                    }))
                }
                Err(refusal) => failed_metadata(request_id, refusal),
            })
        });
    }

    /// Counts a request that lists a namespace, unless too many are in progress.
    pub(super) fn start_listing(&mut self) -> Result<(), Refusal> {
        if self.listings >= MAX_LISTINGS {
            return Err(Refusal::temporary("too many topic listings are in progress"));
        }
        self.listings += 1;
        Ok(())
    }

    /// Lists a namespace for a pattern subscription. The client applies the pattern.
    pub(super) fn on_get_topics(&mut self, request: command::GetTopics) {
        let (service, request_id) = (Arc::clone(&self.service), request.request_id);
        if let Err(refusal) = self.start_listing() {
            return self.refuse(request_id, refusal);
        }
        self.respond_later(request_id, async move {
            validate_namespace(&request.namespace)?;
            service.catalog.refresh().await?;
            let is_listed = |name: &TopicName| match request.filter() {
                TopicFilter::Persistent => name.is_persistent,
                TopicFilter::NonPersistent => !name.is_persistent,
                _ => true,
            };
            let names = service
                .list_topics(&request.namespace, request.filter() != TopicFilter::Persistent)
                .await?
                .into_iter()
                .filter(is_listed);
            let topics: Vec<_> = names.map(|name| name.to_string()).collect();
            service.check_listing_size(&topics)?;
            Ok(Command::GetTopicsResponse(message!(command::GetTopicsResponse { request_id, topics })))
        });
    }
}

/// Returns a broker's URLs without and with TLS, for a client that only repeats one of them to the relay.
///
/// A load balancer that terminates TLS has clients that need a TLS URL, although the broker has no such port.
fn in_both_schemes(Urls { binary, binary_tls, .. }: Urls) -> (Option<String>, Option<String>) {
    let tls = binary_tls.or_else(|| Some(binary.as_ref()?.replacen("pulsar:", "pulsar+ssl:", 1)));
    let plain = binary.or_else(|| Some(tls.as_ref()?.replacen("pulsar+ssl:", "pulsar:", 1)));
    (plain, tls)
}

/// Returns the response that sends the client to the broker with these URLs, without and with TLS.
fn found(request_id: u64, (plain, tls): (Option<String>, Option<String>), is_proxied: bool) -> Command {
    Command::LookupResponse(message!(command::LookupResponse {
        request_id,
        outcome: Some(LookupOutcome::Connect.into()),
        broker_url: plain,
        broker_url_tls: tls,
        authoritative: Some(true),
        proxy_through_service_url: Some(is_proxied),
    }))
}

pub(super) fn failed_lookup(request_id: u64, refusal: Refusal) -> Command {
    Command::LookupResponse(message!(command::LookupResponse {
        request_id,
        outcome: Some(LookupOutcome::Failed.into()),
        error: Some(refusal.code.into()),
        message: Some(refusal.message),
    }))
}

pub(super) fn failed_metadata(request_id: u64, refusal: Refusal) -> Command {
    Command::PartitionedMetadataResponse(message!(command::PartitionedMetadataResponse {
        request_id,
        failed: Some(true),
        error: Some(refusal.code.into()),
        message: Some(refusal.message),
    }))
}
