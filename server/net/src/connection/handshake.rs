//! Authenticates a connection, and asks for a new token when the current one expires.
//!
//! A `CONNECT` has the credentials of its sender. If that is a proxy, it also has the role and the credentials of
//! the proxy's client, which are verified second.

use std::sync::Arc;
use std::time::Duration;

use folio_service::refusal::Refusal;
use folio_service::security::tls::CommonName;
use folio_service::security::{Attempt, Principal, Proof, failed};
use folio_wire::message;
use folio_wire::protocol::{Command, PROTOCOL_VERSION, command};
use tokio::task::JoinSet;

use super::mailbox::Event;
use super::relayed::{RELAY_METHOD, Route};
use super::{Client, Connection, NO_REQUEST, Phase, Violation};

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
    pub(super) common_name: Option<CommonName>,
    /// The identity that the HTTP port has verified, for a client within this process.
    verified: Option<Principal>,
    /// The task that verifies the client's credentials, while that has to wait. Dropping it aborts the task.
    verifying: Option<JoinSet<()>>,
}

/// The credentials that are being verified.
enum Stage {
    /// Those of the sender of a `CONNECT`.
    Sender(command::Connect),
    /// Those that `proxy` has forwarded for its client.
    Forwarded { connect: command::Connect, proxy: Principal },
    /// The token in an `AUTH_RESPONSE`.
    Refresh,
}

/// The result of verifying credentials.
pub(super) struct Verified {
    stage: Stage,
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
        self.principal.is_expired()
    }
}

/// Returns `true` if another broker connects for an HTTP client whose credentials it cannot present.
///
/// `original_auth_data` is then the role of that client's proxy, if it has one.
fn is_delegated(connect: &command::Connect) -> bool {
    // A proxy repeats the version that its client has chosen, so the version alone does not identify a broker.
    connect.client_version == WEBSOCKET_VERSION
        && !connect.original_principal().is_empty()
        && connect.original_auth_method.is_none()
        && connect.proxy_version.is_none()
}

/// Returns `true` if `connect` has a field that only proxies set.
fn is_from_proxy(connect: &command::Connect) -> bool {
    let fields = [
        connect.original_principal(),
        connect.original_auth_data(),
        connect.original_auth_method(),
        connect.proxy_version(),
    ];
    fields.iter().any(|field| !field.is_empty())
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
        self.verify(self.authenticate(connect), Stage::Sender(connect.clone()));
    }

    /// Calls [`on_verified`](Self::on_verified) once `attempt` has completed.
    fn verify(&mut self, attempt: Attempt, stage: Stage) {
        match attempt {
            Attempt::Done(result) => self.on_verified(Verified { stage, result }),
            Attempt::Pending(result) => {
                let mailbox = Arc::clone(&self.mailbox);
                self.credentials.verifying.insert(JoinSet::new()).spawn(async move {
                    mailbox.post(Event::Verified(Box::new(Verified { stage, result: result.await })));
                });
            }
        }
    }

    pub(super) fn on_verified(&mut self, Verified { stage, result }: Verified) {
        if self.phase != Phase::Draining
            && let Err(refusal) = result.and_then(|principal| self.complete_stage(stage, principal))
        {
            self.reject_client(refusal);
        }
    }

    fn complete_stage(&mut self, stage: Stage, principal: Principal) -> Result<(), Refusal> {
        match stage {
            Stage::Sender(connect) => self.on_sender_verified(principal, connect)?,
            Stage::Forwarded { connect, proxy } => {
                let client = self.service.security.forward(proxy, principal)?;
                self.accept_client(client, &connect);
            }
            Stage::Refresh => {
                let refreshed = self.credentials.principal.refresh(principal)?;
                self.credentials = Credentials::new(refreshed, OnExpiry::Challenge);
            }
        }
        Ok(())
    }

    /// Accepts `sender`, or goes on to the client that it acts for.
    fn on_sender_verified(&mut self, sender: Principal, connect: command::Connect) -> Result<(), Refusal> {
        let security = &self.service.security;
        if !security.is_authenticating() {
            self.accept_client(sender, &connect);
            return Ok(());
        }

        if is_delegated(&connect) {
            let proxy_role = connect.original_auth_data.as_deref();
            let client = security.delegate(&sender, connect.original_principal(), proxy_role)?;
            self.accept_client(client, &connect);
            return Ok(());
        }

        if is_from_proxy(&connect) {
            security.check_proxy(&sender)?;
        }
        if connect.original_principal().is_empty() {
            let client = security.direct(sender)?;
            self.accept_client(client, &connect);
        } else {
            let attempt = self.authenticate_forwarded(&connect);
            self.verify(attempt, Stage::Forwarded { connect, proxy: sender });
        }
        Ok(())
    }

    fn accept_client(&mut self, principal: Principal, connect: &command::Connect) {
        if self.names_other_broker(connect) {
            self.hand_over(principal, connect);
        } else {
            self.complete_handshake(principal, connect);
        }
    }

    pub(super) fn complete_handshake(&mut self, principal: Principal, connect: &command::Connect) {
        self.phase = Phase::Open;
        let version = connect.client_version.chars().take(MAX_VERSION_CHARS).collect();
        self.client = Arc::new(Client { version, role: principal.role.clone(), ..*self.client });
        let can_refresh = connect.features.is_some_and(|features| features.auth_refresh());
        let on_expiry = if can_refresh { OnExpiry::Challenge } else { OnExpiry::Close };
        self.credentials = Credentials::new(principal, on_expiry);
        let server_version = self.challenge_link(SERVER_VERSION);
        self.output.push(&Command::Connected(message!(command::Connected {
            server_version,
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
            TOKEN_METHOD => Proof::Token(connect.auth_data()),
            "basic" => Proof::Password(connect.auth_data(), self.client.address.ip()),
            "tls" => {
                Proof::Certificate(self.credentials.common_name.as_ref().and_then(|name| name.0.as_deref()))
            }
            // No provider can verify such data, so the client gets no more than a client without credentials.
            "" if !connect.auth_data().is_empty() => {
                return Attempt::Done(security.anonymous().map_err(|_| security.unsupported_method()));
            }
            "" | "none" => return Attempt::Done(security.anonymous()),
            _ => return Attempt::Done(Err(security.unsupported_method())),
        };
        security.authenticate(proof)
    }

    /// Starts to identify the client of a proxy.
    fn authenticate_forwarded(&self, connect: &command::Connect) -> Attempt {
        let security = &self.service.security;
        if !self.service.settings.security.verifies_forwarded_credentials {
            return Attempt::Done(security.vouched(connect.original_principal()));
        }

        let data = connect.original_auth_data().as_bytes();
        let unverifiable = || {
            failed(
                "the proxy has forwarded no token or password; set its `forwardAuthorizationCredentials`, or set \
                 `authenticateOriginalAuthData=false` to trust the role that it names",
            )
        };
        match connect.original_auth_method() {
            TOKEN_METHOD => security.authenticate(Proof::Token(data)),
            "basic" => security.authenticate(Proof::Password(data, self.client.address.ip())),
            "" | "none" if data.is_empty() => Attempt::Done(security.anonymous().map_err(|_| unverifiable())),
            // This includes `tls`, because the connection's certificate is the proxy's.
            _ => Attempt::Done(Err(unverifiable())),
        }
    }

    /// Sends `refusal`, and closes the connection.
    pub(super) fn reject_client(&mut self, refusal: Refusal) {
        tracing::info!(client = %self.client.address, error = refusal.message, "client rejected");
        self.output.push(&refusal.into_command(NO_REQUEST));
        self.drain();
    }

    pub(super) fn on_auth_response(&mut self, response: &command::AuthResponse) {
        let security = &self.service.security;
        let method = response.response.as_ref().map_or_default(command::AuthData::method);
        if method == RELAY_METHOD && matches!(self.route, Route::Challenged) {
            return self.verify_relay(response.clone());
        }
        if security.is_authenticating() && !["", TOKEN_METHOD].contains(&method) {
            return self.reject_client(failed("only a token can be refreshed"));
        }

        let token = response.response.as_ref().map_or_default(command::AuthData::data);
        self.verify(security.authenticate(Proof::Token(token)), Stage::Refresh);
    }

    /// Returns the duration after which [`on_token_timer`](Self::on_token_timer) must be called, if that has
    /// changed.
    pub(crate) fn take_token_timer(&mut self) -> Option<Duration> {
        self.credentials.timer.take()
    }

    pub(crate) fn on_token_timer(&mut self) -> Result<(), Violation> {
        // A proxy passes a challenge on to its client, so its own token can be replaced only by reconnecting.
        if self.credentials.principal.proxy().is_some_and(Principal::is_expired) {
            return Err(Violation::Expired);
        }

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
