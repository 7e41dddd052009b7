//! Connects to another broker for a client that cannot reach it, and introduces that client.
//!
//! The other broker verifies the client's credentials itself, so the relaying broker needs no role. An
//! *introduction* adds what only the client's own socket shows, which is its [`Origin`]. It has the form
//! `SIGNATURE;ORIGIN`, with the [signature](super::signature) of a call and the origin as JSON in Base64.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use folio_sync::Mutex;
use serde::{Deserialize, Serialize};
use tokio::net::TcpStream;
use tokio::time::Instant;

use super::Peers;
use super::members::MemberCache;
use crate::cluster::Urls;
use crate::config::Settings;
use crate::limits::{Share, Total};
use crate::refusal::Refusal;
use crate::security::tls::{ClientTls, CommonName};
use crate::security::{Login, failed};
use crate::transport::{Client, Stream};

/// The time that another broker has to accept a connection and complete its handshake.
pub const DIAL_TIMEOUT: Duration = Duration::from_secs(5);
/// The number of HTTP requests that a broker forwards at a time, including those whose response is still unread.
const MAX_FORWARDED_REQUESTS: usize = 64;

/// This broker's side of TLS, and the settings that it was read with.
struct CachedTls {
    tls: Arc<ClientTls>,
    settings: Arc<Settings>,
    read_at: Instant,
}

/// What a broker knows about a client from its socket.
#[derive(Clone, Serialize, Deserialize)]
pub struct Origin {
    pub address: SocketAddr,
    pub has_tls: bool,
    has_certificate: bool,
    common_name: Option<String>,
}

impl Origin {
    pub fn new(client: &Client, name: Option<&CommonName>) -> Self {
        Self {
            address: client.address,
            has_tls: client.has_tls,
            has_certificate: name.is_some(),
            common_name: name.and_then(|name| name.0.as_deref()).map(str::to_owned),
        }
    }

    /// Returns the name in the client's certificate, if it has presented one.
    pub fn common_name(&self) -> Option<CommonName> {
        self.has_certificate.then(|| CommonName(self.common_name.as_deref().map(Arc::from)))
    }
}

#[derive(Clone, Copy)]
pub enum Protocol {
    Binary,
    Http,
}

/// A port of another broker.
pub struct Endpoint<'a> {
    /// The host and the port.
    pub authority: &'a str,
    pub has_tls: bool,
}

#[derive(Default)]
pub(super) struct Relaying {
    /// Shared, because each connection would otherwise read and retain all trusted certificates.
    tls: Mutex<Option<CachedTls>>,
    forwarded_requests: Total,
    members: MemberCache,
}

/// Returns what an introduction signs. It is not JSON, so the signature cannot authorize a call.
fn signed_bytes(origin: &str, request: &[u8]) -> Vec<u8> {
    [b"relay ", origin.as_bytes(), b" ", request].concat()
}

impl Peers {
    /// Returns the broker to which a client that names `address` is relayed, or `None` if this one serves it.
    ///
    /// A broker without `clusterRelayEnabled` relays while another has it, because that one's lookups send clients
    /// here. It never answers in the name of another member: the client would pool the connection as that member's.
    pub async fn relay_target(&self, address: &str) -> Result<Option<Urls>, Refusal> {
        let is_enabled_here = self.topics.live.current().storage.relays;
        let is_enabled = |brokers: &[Urls]| is_enabled_here || brokers.iter().any(|urls| urls.relays);
        // The client's text only selects a member. The address that is dialled comes from etcd.
        let find = |brokers: &[Urls]| brokers.iter().find(|urls| urls.has_binary_address(address)).cloned();

        let can_relay = |brokers: &[Urls]| is_enabled(brokers) && find(brokers).is_some();
        let brokers = self.relaying.members.get(can_relay, self.topics.member.other_brokers()).await;
        match find(&brokers) {
            Some(broker) if is_enabled(&brokers) => Ok(Some(broker)),
            Some(_) => Err(Refusal::temporary("no broker of this cluster has `clusterRelayEnabled`")),
            None if is_enabled_here => Err(Refusal::temporary("it is not a live member of this cluster")),
            None => Ok(None),
        }
    }

    /// Chooses the port of `broker` for a client. What has arrived encrypted is passed on only encrypted.
    pub fn endpoint<'a>(
        &self,
        broker: &'a Urls,
        protocol: Protocol,
        origin: &Origin,
    ) -> Result<Endpoint<'a>, Refusal> {
        let (plain, tls, tls_setting) = match protocol {
            Protocol::Binary => (&broker.binary, &broker.binary_tls, "brokerServicePortTls"),
            Protocol::Http => (&broker.http, &broker.https, "webServicePortTls"),
        };
        let security = &self.topics.live.current().security;
        let prefers_tls = security.peer_trust.is_some() && tls.is_some();
        let has_tls = origin.has_tls || security.requires_peer_tls || prefers_tls || plain.is_none();

        let url = if has_tls { tls } else { plain };
        match url.as_ref().and_then(|url| url.split_once("://")) {
            Some((_, authority)) => Ok(Endpoint { authority, has_tls }),
            None => Err(Refusal::permanent(format!("TLS is required, but it has no `{tls_setting}`"))),
        }
    }

    /// Connects to `endpoint`. The refusal is permanent if the certificates are at fault.
    pub async fn dial(&self, endpoint: &Endpoint<'_>) -> Result<Stream, Refusal> {
        let socket = TcpStream::connect(endpoint.authority).await.map_err(Refusal::temporary)?;
        socket.set_nodelay(true).map_err(Refusal::temporary)?;
        // Otherwise the kernel queues megabytes for a broker that has paused reading.
        #[cfg(target_os = "linux")]
        let _limited = socket2::SockRef::from(&socket).set_tcp_notsent_lowat(128 << 10);
        if !endpoint.has_tls {
            return Ok(Box::new(socket));
        }

        let host = endpoint.authority.rsplit_once(':').map_or(endpoint.authority, |(host, _)| host);
        let tls = self.client_tls().map_err(Refusal::permanent)?;
        tls.connect(host, socket).await.map_err(|error| match error.kind() {
            std::io::ErrorKind::InvalidData => Refusal::permanent(format!(
                "TLS failed: {error}; its certificate must be valid for {host}, and trusted by \
                 `brokerClientTrustCertsFilePath`"
            )),
            _ => Refusal::temporary(error),
        })
    }

    /// Returns this broker's side of TLS. Its files are read again as often as those of the ports.
    fn client_tls(&self) -> Result<Arc<ClientTls>, String> {
        let settings = self.topics.live.current();
        let security = &settings.security;
        if let Some(cached) = &*self.relaying.tls.lock()
            && Arc::ptr_eq(&cached.settings, &settings)
            && cached.read_at.elapsed() < security.tls_refresh
        {
            return Ok(Arc::clone(&cached.tls));
        }

        let tls = Arc::new(Login::for_peers(security)?.tls(security, None)?);
        *self.relaying.tls.lock() =
            Some(CachedTls { tls: Arc::clone(&tls), settings, read_at: Instant::now() });
        Ok(tls)
    }

    /// Counts a forwarded HTTP request until the result is dropped.
    pub fn admit_forwarded_request(&self) -> Result<Share, Refusal> {
        self.relaying.forwarded_requests.try_add_one(MAX_FORWARDED_REQUESTS).ok_or_else(|| {
            Refusal::temporary(format!("this broker is already forwarding {MAX_FORWARDED_REQUESTS} requests"))
        })
    }

    /// Returns the introduction of the client that has sent `request`.
    ///
    /// `challenge` is the other broker's [`challenge`](Self::challenge) as JSON.
    pub async fn introduce(
        &self,
        challenge: &[u8],
        origin: &Origin,
        request: &[u8],
    ) -> Result<String, Refusal> {
        let challenge = serde_json::from_slice(challenge)
            .map_err(|_| Refusal::temporary("it has not answered with a challenge"))?;
        let origin = STANDARD.encode(serde_json::json!(origin).to_string());

        let signed = signed_bytes(&origin, request);
        let signature = self.signatures.sign(self.topics.metadata(), challenge, &signed).await?;
        Ok(format!("{signature};{origin}"))
    }

    /// Returns the origin of `request`, if a broker of this cluster has made `introduction` for it.
    pub async fn verify_introduction(&self, introduction: &[u8], request: &[u8]) -> Result<Origin, Refusal> {
        let malformed = || failed("the introduction of the relayed client is malformed");
        let parts = str::from_utf8(introduction).ok().and_then(|text| text.split_once(';'));
        let (signature, origin) = parts.ok_or_else(malformed)?;
        self.verify(signature.as_bytes(), &signed_bytes(origin, request)).await?;

        let origin = STANDARD.decode(origin).map_err(|_| malformed())?;
        serde_json::from_slice(&origin).map_err(|_| malformed())
    }
}
