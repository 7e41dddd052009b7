//! Opens a session's links, to this server or to another broker, with the identity of the session's client.

use std::time::Duration;

use folio_service::cluster::Urls;
use folio_service::refusal::Refusal;
use folio_service::security::Login;
use folio_service::service::peers::relay::Origin;
use folio_service::transport::{Client, Stream};
use folio_wire::message;
use folio_wire::protocol::Command;
use folio_wire::protocol::command::{AuthData, AuthResponse, Connect};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::link::{Link, connection_lost, refusal_from_wire};
use super::{Caller, Credentials};
use crate::connection::{CHALLENGE_MARK, RELAY_METHOD, WEBSOCKET_VERSION};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the URL at which `caller`'s session reaches `owner`.
pub(super) fn choose_url(caller: &Caller, owner: Urls) -> Result<String, Refusal> {
    let security = &caller.service().live.current().security;
    if security.requires_peer_tls {
        let reason = "`brokerClientTlsEnabled` is set, but the topic's owner has no `brokerServicePortTls`";
        return owner.binary_tls.ok_or_else(|| Refusal::permanent(reason));
    }

    // Credentials that have arrived encrypted are passed on encrypted, if the owner has a TLS port.
    let has_credentials = caller.principal.is_verified() || caller.principal.proxy().is_some();
    let prefers_tls = security.peer_trust.is_some() || caller.client.has_tls && has_credentials;
    let url = if prefers_tls { owner.binary_tls.or(owner.binary) } else { owner.binary.or(owner.binary_tls) };
    url.ok_or_else(|| Refusal::temporary("the topic's owner has no port for the binary protocol"))
}

/// Connects to this server through a pipe, which passes on the caller's principal without any credentials.
pub(super) async fn local(caller: &Caller) -> Result<Link, Refusal> {
    let client = Client::new(caller.client.address, caller.client.server_address, caller.client.has_tls);
    let pipe = caller.gateway.entrance.connect(client, caller.principal.clone()).await?;
    let (link, _) = handshake(Box::new(pipe), Connect::new(WEBSOCKET_VERSION, None)).await?;
    Ok(link)
}

/// Connects to the broker at `url`.
pub(super) async fn remote(caller: &Caller, url: &str) -> Result<Link, Refusal> {
    let (login, connect) = identify(caller).map_err(Refusal::permanent)?;
    let (scheme, authority) = url.split_once("://").unwrap_or_default();

    let connecting = async {
        let socket = TcpStream::connect(authority).await.map_err(connection_lost)?;
        socket.set_nodelay(true).map_err(connection_lost)?;
        if scheme != "pulsar+ssl" {
            return introduce(caller, Box::new(socket), connect).await;
        }

        let host = authority.rsplit_once(':').map_or(authority, |(host, _)| host);
        let tls = login.tls(&caller.service().live.current().security, None).map_err(Refusal::permanent)?;
        let stream = tls.connect(host, socket).await.map_err(connection_lost)?;
        introduce(caller, stream, connect).await
    };

    let connected =
        timeout(CONNECT_TIMEOUT, connecting).await.unwrap_or_else(|error| Err(connection_lost(error)));
    connected.map_err(|refusal| Refusal::new(refusal.code, format!("{url}: {}", refusal.message)))
}

/// Returns the login for the TLS handshake, and the request that identifies `caller` to another broker.
fn identify(caller: &Caller) -> Result<(Login, Connect), String> {
    let security = &caller.service().live.current().security;
    let proxy_role = caller.principal.proxy().and_then(|proxy| proxy.role.as_deref());
    let has_certificate = caller.principal.is_verified() && caller.credentials.is_none();

    // The other broker cannot verify the client's certificate, or a role that a proxy has named in a header.
    // This broker therefore presents its own credentials, and names the roles.
    if let Some(role) = caller.principal.role.as_deref()
        && (has_certificate || proxy_role.is_some())
    {
        let login = Login::of_server(security)?;
        let credentials = login.proof.clone().unwrap_or(("tls", Vec::new()));
        let mut connect = Connect::new(WEBSOCKET_VERSION, Some(credentials));
        connect.original_principal = Some(role.to_owned());
        connect.original_auth_data = proxy_role.map(str::to_owned);
        return Ok((login, connect));
    }

    let credentials = match &caller.credentials {
        Some(Credentials::Token(token)) => Some(("token", token.clone())),
        Some(Credentials::Password(pair)) => Some(("basic", pair.clone())),
        None => None,
    };
    let mut connect = Connect::new(WEBSOCKET_VERSION, credentials);
    connect.original_auth_data = proxy_role.map(str::to_owned);
    Ok((Login::for_peers(security)?, connect))
}

/// Completes the handshake with another broker, and proves that this is a broker if that one asks.
async fn introduce(caller: &Caller, stream: Stream, connect: Connect) -> Result<Link, Refusal> {
    let (mut link, version) = handshake(stream, connect).await?;
    let Some((_, challenge)) = version.split_once(CHALLENGE_MARK) else { return Ok(link) };

    let origin = Origin::new(&caller.client, None);
    let introduction = caller.service().peers.introduce(challenge.as_bytes(), &origin, &[]).await?;
    let proof =
        message!(AuthData { method: Some(RELAY_METHOD.to_owned()), data: Some(introduction.into_bytes()) });
    link.send(&Command::AuthResponse(message!(AuthResponse { response: Some(proof) })), &[]);
    Ok(link)
}

/// Returns the link, and the version of its broker.
async fn handshake(stream: Stream, connect: Connect) -> Result<(Link, String), Refusal> {
    let mut link = Link::new(stream);
    link.send(&Command::Connect(connect), &[]);

    match link.next().await? {
        Command::Connected(connected) => Ok((link, connected.server_version)),
        Command::Error(error) => Err(refusal_from_wire(error.error, error.message)),
        other => Err(connection_lost(format_args!("unexpected command of type {}", other.kind()))),
    }
}
