//! Authenticates a connection, and asks for a new token when the current one expires.

use std::sync::Arc;
use std::time::Duration;

use folio_wire::message;
use folio_wire::protocol::{Command, PROTOCOL_VERSION, command};
use tokio::task::JoinSet;

use super::mailbox::Event;
use super::{Client, Connection, NO_REQUEST, Phase, Violation};
use crate::refusal::Refusal;
use crate::security::tls::CommonName;
use crate::security::{Attempt, Principal, Proof, failed};

const SERVER_VERSION: &str = concat!("Folio ", env!("CARGO_PKG_VERSION"));
/// The client version of WebSocket sessions and REST producers.
pub(crate) const WEBSOCKET_VERSION: &str = "Folio-WebSocket";
const TOKEN_METHOD: &str = "token";
/// The challenge to which clients respond with fresh credentials.
const REFRESH: &[u8] = b"PulsarAuthRefresh";
/// The time that a client has to replace an expired token.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest that the timer is set to, so that a change of the system clock is noticed.
const MAX_WAIT: Duration = Duration::from_secs(60);
/// The number of characters of a client's version that are retained.
const MAX_VERSION_CHARS: usize = 200;

/// What happens when the client's token expires.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum OnExpiry {
    #[default]
    Close,
    Challenge,
}

#[derive(Default)]
pub(super) struct Credentials {
    pub(super) principal: Principal,
    on_expiry: OnExpiry,
    /// The duration to restart the token's timer with.
    timer: Option<Duration>,
    common_name: Option<CommonName>,
    /// The identity that the HTTP port has verified, for a client within this process.
    verified: Option<Principal>,
    /// The task that verifies the client's credentials, while that has to wait. Dropping it aborts the task.
    verifying: Option<JoinSet<()>>,
}

/// The result of verifying the credentials in a `CONNECT` command, or else in an `AUTH_RESPONSE`.
pub(super) struct Verified {
    connect: Option<command::Connect>,
    result: Result<Principal, Refusal>,
}

impl Credentials {
    fn new(principal: Principal, on_expiry: OnExpiry) -> Self {
        let mut credentials = Self { principal, on_expiry, ..Self::default() };
        credentials.restart_timer();
        credentials
    }

    fn restart_timer(&mut self) {
        self.timer = self.principal.time_left().map(|time| time.min(MAX_WAIT));
    }

    pub(super) fn is_expired(&self) -> bool {
        self.principal.time_left() == Some(Duration::ZERO)
    }
}

/// Returns `true` if another broker connects for a WebSocket client whose certificate it cannot present.
fn is_delegated(connect: &command::Connect) -> bool {
    connect.client_version == WEBSOCKET_VERSION && !connect.original_principal().is_empty()
}

impl Connection {
    /// Records the name in the client's certificate. Must be called before the first input.
    pub(crate) fn set_common_name(&mut self, name: Option<CommonName>) {
        self.credentials.common_name = name;
    }

    /// Accepts the client as `principal`, whatever its `CONNECT` says. Must be called before the first input.
    pub(crate) fn set_principal(&mut self, principal: Principal) {
        self.credentials.verified = Some(principal);
    }

    pub(super) fn on_connect(&mut self, connect: &command::Connect) {
        if self.credentials.verifying.is_some() {
            return self.reject_client(failed("the client has sent a second CONNECT"));
        }
        self.verify(self.authenticate(connect), Some(connect.clone()));
    }

    /// Calls [`on_verified`](Self::on_verified) once `attempt` has completed.
    fn verify(&mut self, attempt: Attempt, connect: Option<command::Connect>) {
        match attempt {
            Attempt::Done(result) => self.on_verified(Verified { connect, result }),
            Attempt::Pending(result) => {
                let mailbox = Arc::clone(&self.mailbox);
                self.credentials.verifying.insert(JoinSet::new()).spawn(async move {
                    mailbox.post(Event::Verified(Box::new(Verified { connect, result: result.await })));
                });
            }
        }
    }

    pub(super) fn on_verified(&mut self, Verified { connect, result }: Verified) {
        match (result, connect) {
            _ if self.phase == Phase::Draining => {}
            (Err(refusal), _) => self.reject_client(refusal),
            (Ok(principal), Some(connect)) if is_delegated(&connect) => {
                match self.service.security.delegate(&principal, connect.original_principal()) {
                    Ok(principal) => self.accept_client(principal, &connect),
                    Err(refusal) => self.reject_client(refusal),
                }
            }
            (Ok(principal), Some(connect)) => self.accept_client(principal, &connect),
            (Ok(principal), None) if principal.role == self.credentials.principal.role => {
                self.credentials = Credentials::new(principal, OnExpiry::Challenge);
            }
            (Ok(_), None) => self.reject_client(failed("the new token is for another role")),
        }
    }

    fn accept_client(&mut self, principal: Principal, connect: &command::Connect) {
        self.phase = Phase::Open;
        let version = connect.client_version.chars().take(MAX_VERSION_CHARS).collect();
        self.client = Arc::new(Client { version, role: principal.role.clone(), ..*self.client });
        let can_refresh = connect.features.is_some_and(|features| features.auth_refresh());
        let on_expiry = if can_refresh { OnExpiry::Challenge } else { OnExpiry::Close };
        self.credentials = Credentials::new(principal, on_expiry);
        self.output.push(&Command::Connected(message!(command::Connected {
            server_version: SERVER_VERSION.to_owned(),
            protocol_version: Some(connect.protocol_version().min(PROTOCOL_VERSION)),
            max_message_size: self.service.limits.max_message_bytes.try_into().ok(),
            features: Some(super::producers::features()),
        })));
    }

    fn authenticate(&self, connect: &command::Connect) -> Attempt {
        if let Some(principal) = &self.credentials.verified {
            return Attempt::Done(Ok(principal.clone()));
        }
        let security = &self.service.security;
        let proof = match connect.auth_method() {
            _ if !security.is_authenticating() => return Attempt::Done(security.anonymous()),
            // The proxy's client would get the proxy's permissions.
            _ if !connect.original_principal().is_empty() && !is_delegated(connect) => {
                return Attempt::Done(Err(failed("Pulsar proxies are not supported")));
            }
            TOKEN_METHOD => Proof::Token(connect.auth_data()),
            "basic" => Proof::Password(connect.auth_data(), self.client.address.ip()),
            "tls" => {
                Proof::Certificate(self.credentials.common_name.as_ref().and_then(|name| name.0.as_deref()))
            }
            "" | "none" => return Attempt::Done(security.anonymous()),
            _ => return Attempt::Done(Err(security.unsupported_method())),
        };
        security.authenticate(proof)
    }

    /// Sends `refusal`, and closes the connection.
    fn reject_client(&mut self, refusal: Refusal) {
        tracing::info!(client = %self.client.address, error = refusal.message, "client rejected");
        self.output.push(&refusal.into_command(NO_REQUEST));
        self.drain();
    }

    pub(super) fn on_auth_response(&mut self, response: &command::AuthResponse) {
        let token = response.response.as_ref().map(command::AuthData::data).unwrap_or_default();
        self.verify(self.service.security.authenticate(Proof::Token(token)), None);
    }

    /// Returns the duration after which [`on_token_timer`](Self::on_token_timer) must be called, if that has
    /// changed.
    pub(crate) fn take_token_timer(&mut self) -> Option<Duration> {
        self.credentials.timer.take()
    }

    pub(crate) fn on_token_timer(&mut self) -> Result<(), Violation> {
        if !self.credentials.is_expired() {
            self.credentials.restart_timer();
        } else if std::mem::take(&mut self.credentials.on_expiry) == OnExpiry::Challenge {
            self.credentials.timer = Some(REFRESH_TIMEOUT);
            self.output.push(&Command::AuthChallenge(message!(command::AuthChallenge {
                server_version: Some(SERVER_VERSION.to_owned()),
                challenge: Some(message!(command::AuthData {
                    method: Some(TOKEN_METHOD.to_owned()),
                    data: Some(REFRESH.to_vec()),
                })),
                protocol_version: Some(PROTOCOL_VERSION),
            })));
        } else {
            return Err(Violation::Expired);
        }
        Ok(())
    }
}
