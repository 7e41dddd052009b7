//! Topic lookup and partition metadata.

use std::io::ErrorKind;
use std::time::Duration;

use folio_wire::message;
use folio_wire::protocol::command::{ErrorCode, LookupOutcome};
use folio_wire::protocol::{Command, command};
use tokio::time::{Instant, sleep};

use crate::address::Address;
use crate::connection::{Connection, Options, Timeouts, Token};
use crate::consumer::ConsumerBuilder;
use crate::error::Error;
use crate::producer::ProducerBuilder;

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_KEEP_ALIVE: Duration = Duration::from_hours(24);
/// How long a lookup is repeated while the broker that it names refuses connections.
const MAX_FAILOVER_TIME: Duration = Duration::from_secs(10);
const LOOKUP_PAUSE: Duration = Duration::from_millis(250);
const MAX_REDIRECTS: usize = 20;
/// The number of partitions above which a server's answer is taken to be corrupt.
const MAX_PARTITIONS: u32 = 1_000_000;

/// The address of a service, and the settings of its connections. It holds no connection itself.
///
/// A topic is named `persistent://tenant/namespace/topic`, `tenant/namespace/topic`, or just `topic` in the
/// namespace `public/default`.
#[derive(Clone, Debug)]
pub struct Client {
    address: Address,
    options: Options,
}

impl Client {
    /// Creates a client for `pulsar://host:port`. The port defaults to 6650.
    ///
    /// With the feature `tls`, it also accepts `pulsar+ssl://host:port`, whose port defaults to 6651.
    ///
    /// # Errors
    /// Returns [`Error::InvalidUrl`] if `url` has any other form.
    pub fn new(url: &str) -> Result<Self, Error> {
        let timeouts = Timeouts { request: DEFAULT_TIMEOUT, keep_alive: DEFAULT_TIMEOUT };
        let options = Options {
            timeouts,
            token: None,
            #[cfg(feature = "tls")]
            trust: crate::tls::Trust::default(),
        };
        Ok(Self { address: Address::parse(url)?, options })
    }

    /// Authenticates each connection with `token`. The server closes the connections when it expires.
    #[must_use]
    pub fn token(mut self, token: impl Into<String>) -> Self {
        self.options.token = Some(Token(token.into().into()));
        self
    }

    /// Trusts the certificates in the PEM file `path` instead of the system's. Needs the feature `tls`.
    ///
    /// A certificate that is not an authority's is pinned: it stands only for a server that presents exactly that
    /// certificate, which must be current and name the host.
    ///
    /// # Errors
    /// Returns [`Error::TrustFile`] if the file cannot be read or contains no certificate.
    #[cfg(feature = "tls")]
    pub fn trust_file(mut self, path: impl AsRef<std::path::Path>) -> Result<Self, Error> {
        self.options.trust = crate::tls::Trust::read(path.as_ref())?;
        Ok(self)
    }

    /// Sets the time limit for each connection attempt and each request. Defaults to 30 seconds.
    ///
    /// It does not apply to receipts or deliveries.
    #[must_use]
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.options.timeouts.request = timeout;
        self
    }

    /// Sets the keep-alive interval, which is clamped to between 1 ms and a day. Defaults to 30 seconds.
    ///
    /// A connection sends a ping after one interval without input, and fails after a second one.
    #[must_use]
    pub fn keep_alive(mut self, interval: Duration) -> Self {
        self.options.timeouts.keep_alive = interval.clamp(Duration::from_millis(1), MAX_KEEP_ALIVE);
        self
    }

    /// Returns a builder for a producer on a non-partitioned topic or on one partition.
    pub fn producer(&self, topic: &str) -> ProducerBuilder {
        ProducerBuilder::new(self.clone(), full_name(topic))
    }

    /// Returns a builder for a consumer on a non-partitioned topic or on one partition.
    pub fn consumer(&self, topic: &str, subscription: &str) -> ConsumerBuilder {
        ConsumerBuilder::new(self.clone(), full_name(topic), subscription.to_owned())
    }

    /// Returns the full names of a topic's partitions in order, or its own if it is not partitioned.
    ///
    /// # Errors
    /// Fails if the server cannot be reached or refuses the request.
    pub async fn partitions(&self, topic: &str) -> Result<Vec<String>, Error> {
        let topic = full_name(topic);
        let mut connection = Connection::open(&self.address, None, &self.options).await?;
        let build = |request_id| {
            Command::PartitionedMetadata(message!(command::PartitionedMetadata {
                topic: topic.clone(),
                request_id
            }))
        };
        let accept = |reply, id| match reply {
            Command::PartitionedMetadataResponse(reply) if reply.request_id == id => Some(reply),
            _ => None,
        };
        let reply = connection.request("the request for partitions", build, accept).await?;
        if reply.failed() {
            return Err(Error::server(reply.error.unwrap_or_default(), reply.message.unwrap_or_default()));
        }
        match reply.partitions() {
            0 => Ok(vec![topic]),
            count @ ..=MAX_PARTITIONS => {
                Ok((0..count).map(|index| format!("{topic}-partition-{index}")).collect())
            }
            count => Err(self.violation(format!("{count} partitions exceed the limit of {MAX_PARTITIONS}"))),
        }
    }

    /// Returns a connection to the broker that serves `topic`.
    ///
    /// A cluster names a dead broker until its lease expires, so the lookup is repeated while that refuses.
    pub(crate) async fn connect(&self, topic: &str) -> Result<Connection, Error> {
        let deadline = Instant::now() + self.options.timeouts.request.min(MAX_FAILOVER_TIME);
        loop {
            let service = Connection::open(&self.address, None, &self.options).await?;
            if let Some(connection) = self.look_up(service, topic, deadline).await? {
                return Ok(connection);
            }
            sleep(LOOKUP_PAUSE).await;
        }
    }

    /// Looks `topic` up through `connection`, follows redirects, and connects to the resulting broker.
    ///
    /// Returns `None` if that broker is down, and `deadline` has not passed.
    async fn look_up(
        &self,
        mut connection: Connection,
        topic: &str,
        deadline: Instant,
    ) -> Result<Option<Connection>, Error> {
        // The address to connect to, and the broker that it should forward to.
        let mut route = (self.address.clone(), None);
        let mut authoritative = Some(false);
        for _ in 0..=MAX_REDIRECTS {
            let build = |request_id| {
                Command::Lookup(message!(command::Lookup {
                    topic: topic.to_owned(),
                    request_id,
                    authoritative
                }))
            };
            let accept = |reply, id| match reply {
                Command::LookupResponse(reply) if reply.request_id == id => Some(reply),
                _ => None,
            };
            let reply = connection.request("the lookup", build, accept).await?;
            if reply.outcome() == LookupOutcome::Failed {
                return Err(Error::server(
                    reply.error.unwrap_or_default(),
                    reply.message.unwrap_or_default(),
                ));
            }
            let has_tls = self.address.has_tls;
            let (url, kind) =
                if has_tls { (&reply.broker_url_tls, "TLS") } else { (&reply.broker_url, "plain-text") };
            // A lookup must not make the client send its token or messages unencrypted.
            let broker = url.as_deref().map(Address::parse).transpose()?;
            let broker = broker.filter(|broker| broker.has_tls == has_tls);
            let broker =
                broker.ok_or_else(|| self.violation(format!("the lookup returned no {kind} URL")))?;
            let next = if reply.proxy_through_service_url() {
                (self.address.clone(), Some(broker))
            } else {
                (broker, None)
            };
            if next != route {
                connection = match Connection::open(&next.0, next.1.as_ref(), &self.options).await {
                    Err(error) if is_down(&error, next.1.is_some()) && Instant::now() < deadline => {
                        return Ok(None);
                    }
                    opened => opened?,
                };
                route = next;
            }
            if reply.outcome() == LookupOutcome::Connect {
                return Ok(Some(connection));
            }
            authoritative = Some(reply.authoritative());
        }
        Err(self.violation(format!("the lookup was redirected more than {MAX_REDIRECTS} times")))
    }

    fn violation(&self, problem: String) -> Error {
        Error::Protocol { address: self.address.to_string(), problem }
    }
}

/// Returns `true` if a broker has refused the connection, or if the proxy in front of it cannot reach it.
fn is_down(error: &Error, is_proxied: bool) -> bool {
    match error {
        Error::Connect { cause, .. } => cause.kind() == ErrorKind::ConnectionRefused,
        Error::Server { code, .. } => is_proxied && *code == ErrorCode::ServiceNotReady,
        _ => false,
    }
}

/// Expands a short topic name. Other names are returned unchanged, for the server to validate.
fn full_name(topic: &str) -> String {
    match topic.matches('/').count() {
        0 => format!("persistent://public/default/{topic}"),
        2 if !topic.contains("://") => format!("persistent://{topic}"),
        _ => topic.to_owned(),
    }
}
