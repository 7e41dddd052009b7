//! The handshake of a connection that one broker of a cluster relays to another.
//!
//! The first broker authenticates the client, and leaves a [`Handover`] for the [relay](crate::relay), which
//! exchanges these commands with the second broker:
//!
//! | Sender | Command | Content |
//! |---|---|---|
//! | Relay | `CONNECT` | The method [`RELAY_METHOD`] |
//! | Second broker | `AUTH_CHALLENGE` | Its challenge |
//! | Relay | `AUTH_RESPONSE` | The client's introduction, a line feed, and the client's `CONNECT` |
//!
//! The second broker then handles that `CONNECT` as if the client had connected to it, but never relays it again.
//!
//! The link of another broker's WebSocket session connects like a client. If `brokerMaxConnectionsPerIp` is set, the
//! version in its `CONNECTED` ends with a challenge, and an introduction in response exempts it. Earlier releases
//! neither send nor notice that challenge.

use std::sync::Arc;

use folio_service::refusal::Refusal;
use folio_service::security::{Principal, failed};
use folio_service::service::Service;
use folio_service::service::peers::relay::Origin;
use folio_wire::message;
use folio_wire::protocol::{Command, command};
use prost::Message as _;
use tokio::task::JoinSet;

use super::mailbox::Event;
use super::{Client, Connection, Phase, Violation, WEBSOCKET_VERSION};

pub(crate) const RELAY_METHOD: &str = "folio-relay";
/// Precedes the challenge in the server's version.
pub(crate) const CHALLENGE_MARK: &str = "; challenge ";

/// How the client has reached this broker.
pub(super) enum Route {
    Direct,
    /// The client has asked for another broker.
    Onward(Box<(Origin, Principal, command::Connect)>),
    /// The sender claims to be a relay or a link, and has been sent the challenge.
    Challenged,
    /// Dropping the set aborts the task that verifies the introduction.
    Verifying {
        _task: JoinSet<()>,
    },
    /// Another broker relays the client.
    Relayed,
    /// The client is a WebSocket session of another broker.
    Link,
}

/// An authenticated client that has asked for another broker.
pub(crate) struct Handover {
    pub(crate) origin: Origin,
    pub(crate) connect: command::Connect,
    /// The bytes that have arrived after `connect`.
    pub(crate) input: Vec<u8>,
    principal: Principal,
}

/// The result of verifying a relay's `AUTH_RESPONSE`.
pub(super) type Introduced = Result<(Origin, command::Connect), Refusal>;

async fn verify(service: &Service, data: &[u8]) -> Introduced {
    let mut parts = data.splitn(2, |byte| *byte == b'\n');
    let introduction = parts.next().unwrap_or_default();
    let connect = parts.next().unwrap_or_default();

    let origin = service.peers.verify_introduction(introduction, connect).await?;
    Ok((origin, command::Connect::decode(connect).map_err(failed)?))
}

impl Connection {
    /// Handles a command that arrives before the client has been accepted.
    pub(super) fn on_handshake_command(&mut self, command: Command) -> Result<(), Violation> {
        match (&self.route, command) {
            (Route::Direct, Command::Connect(connect)) if self.starts_relay(&connect) => {
                self.challenge_relay();
            }
            (Route::Direct, Command::Connect(connect)) => self.on_connect(&connect),
            (Route::Challenged, Command::AuthResponse(response)) => self.verify_relay(response),
            _ => return Err(Violation::Handshake),
        }
        Ok(())
    }

    /// Does not depend on `clusterRelayEnabled`, so that brokers can change that setting one by one.
    fn starts_relay(&self, connect: &command::Connect) -> bool {
        connect.auth_method() == RELAY_METHOD && self.received_frames == 1 && !self.service.member.is_single()
    }

    fn challenge_relay(&mut self) {
        self.route = Route::Challenged;
        let challenge = message!(command::AuthData {
            method: Some(RELAY_METHOD.to_owned()),
            data: Some(serde_json::json!(self.service.peers.challenge()).to_string().into_bytes()),
        });
        self.output
            .push(&Command::AuthChallenge(message!(command::AuthChallenge { challenge: Some(challenge) })));
    }

    /// Appends a challenge to the server's `version` if the client may be a link that counts against its address.
    pub(super) fn challenge_link(&mut self, version: &str) -> String {
        let is_counted = self.service.settings.max_connections_per_address.is_some()
            && matches!(self.route, Route::Direct);
        if !is_counted || self.client.version != WEBSOCKET_VERSION || self.service.member.is_single() {
            return version.to_owned();
        }

        self.route = Route::Challenged;
        format!("{version}{CHALLENGE_MARK}{}", serde_json::json!(self.service.peers.challenge()))
    }

    pub(super) fn verify_relay(&mut self, response: command::AuthResponse) {
        let data = response.response.and_then(|response| response.data).unwrap_or_default();
        let service = Arc::clone(&self.service);
        let mailbox = Arc::clone(&self.mailbox);

        let mut task = JoinSet::new();
        task.spawn(async move { mailbox.post(Event::Introduced(Box::new(verify(&service, &data).await))) });
        self.route = Route::Verifying { _task: task };
    }

    pub(super) fn on_introduced(&mut self, introduced: Introduced) {
        if self.phase != Phase::Handshake {
            // A link has been accepted with its client's credentials, so without proof it remains a client.
            self.route = if introduced.is_ok() { Route::Link } else { Route::Direct };
            return;
        }

        // The client reads these refusals. It must retry them, because its own credentials are not at fault.
        let refusal = |cause: &str| Refusal::temporary(format!("the relayed connection is refused: {cause}"));
        match introduced {
            Err(error) => self.reject_client(refusal(&error.message)),
            Ok((_, connect)) if self.names_other_broker(&connect) => {
                self.reject_client(refusal("the broker's advertised address leads to another broker"));
            }
            Ok((origin, connect)) => {
                self.route = Route::Relayed;
                self.client =
                    Arc::new(Client::new(origin.address, self.client.server_address, origin.has_tls));
                // This also removes the name in the relay's own certificate.
                self.set_common_name(origin.common_name());
                self.on_connect(&connect);
            }
        }
    }

    pub(super) fn names_other_broker(&self, connect: &command::Connect) -> bool {
        let named = connect.proxy_to_broker_url();
        !named.is_empty() && self.service.member.own_urls().is_some_and(|own| !own.has_binary_address(named))
    }

    /// Stops serving an authenticated client that has named another broker.
    pub(super) fn hand_over(&mut self, principal: Principal, connect: &command::Connect) {
        let origin = Origin::new(&self.client, self.credentials.common_name.as_ref());
        self.route = Route::Onward(Box::new((origin, principal, connect.clone())));
        self.phase = Phase::HandedOver;
    }

    /// Serves a client that the relay has returned.
    pub(crate) fn take_back(&mut self, handover: Handover) -> Result<(), Violation> {
        self.route = Route::Direct;
        self.complete_handshake(handover.principal, &handover.connect);
        self.receive(&handover.input)
    }

    /// Returns `true` from the handover until the server asks the connection to close.
    pub(crate) fn is_handed_over(&self) -> bool {
        self.phase == Phase::HandedOver
    }

    pub(crate) fn take_handover(&mut self) -> Option<Handover> {
        let Route::Onward(onward) = &mut self.route else { return None };
        let (origin, principal, connect) = &mut **onward;
        let input = std::mem::take(&mut self.partial);
        Some(Handover {
            origin: origin.clone(),
            connect: std::mem::take(connect),
            input,
            principal: std::mem::take(principal),
        })
    }

    /// Returns `true` if the other end has proved that it is a broker of this cluster.
    pub(crate) fn is_from_broker(&self) -> bool {
        matches!(self.route, Route::Relayed | Route::Link)
    }

    /// Returns `true` if another broker relays the client to this one.
    pub(crate) fn is_relayed(&self) -> bool {
        matches!(self.route, Route::Relayed)
    }
}
