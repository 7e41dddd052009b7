//! Classifies failed gRPC calls.
//!
//! etcd uses one status code for errors with different outcomes, so the message has to decide. An error that is
//! not recognized counts as [`Failure::Uncertain`]. No other module interprets etcd's messages.

use std::error::Error;
use std::io;

use tonic::{Code, ConnectError, Status};

use super::failover::Failure;
use crate::error::root_cause;
use crate::kv::KvError;

/// The errors that a member returns before it proposes a request.
const NOT_PROPOSED: [&str; 5] = [
    "etcdserver: no leader",
    "etcdserver: not capable",
    "etcdserver: too many requests",
    "not supported for learner",
    "raft proposal dropped",
];

/// Returns `true` if the request was not applied, and may succeed with a new token.
pub(super) fn needs_new_token(status: &Status) -> bool {
    let causes = [
        "invalid auth token",
        "revision of auth store is old",
        "revision in header is old",
        "user name is empty",
    ];
    causes.iter().any(|cause| status.message().contains(cause))
}

/// Returns `true` if a login failed because etcd does not check passwords.
pub(super) fn is_authentication_disabled(status: &Status) -> bool {
    status.message().contains("authentication is not enabled")
}

fn sources(status: &Status) -> impl Iterator<Item = &(dyn Error + 'static)> {
    std::iter::successors(status.source(), |&error| error.source())
}

fn is_connect_error(status: &Status) -> bool {
    sources(status).any(<dyn Error>::is::<ConnectError>)
}

/// Returns `true` if the server accepted the TCP connection, and then ended it or spoke another protocol.
pub(super) fn is_connection_rejected(status: &Status) -> bool {
    if is_connect_error(status) {
        return sources(status).any(is_handshake_rejected);
    }
    status.source().is_some()
}

fn is_handshake_rejected(error: &(dyn Error + 'static)) -> bool {
    if let Some(error) = error.downcast_ref::<io::Error>() {
        // The error that an `io::Error` wraps is not among its sources.
        return matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset)
            || error.get_ref().is_some_and(|inner| is_handshake_rejected(inner));
    }

    matches!(error.downcast_ref(), Some(rustls::Error::AlertReceived(_) | rustls::Error::InvalidMessage(_)))
}

pub(super) fn classify(status: &Status) -> Failure {
    let message = status.message();
    let says = |text| message.contains(text);
    if is_connect_error(status) {
        return Failure::NotApplied(root_cause(status));
    }
    if NOT_PROPOSED.into_iter().any(says) {
        return Failure::NotApplied(message.to_owned());
    }
    Failure::Refused(match status.code() {
        _ if says("database space exceeded") => KvError::Full,
        _ if says("requested lease not found") => KvError::NoLease,
        // A revision is in the future after etcd has been restored. The remedy is the same: read again.
        _ if says("revision has been compacted") || says("is a future revision") => KvError::Compacted,
        _ if says("request is too large") || says("too many operations") => KvError::TooLarge,
        Code::ResourceExhausted if says("received message larger than max") => KvError::TooLarge,
        _ if says("user name is empty") => KvError::Denied("it requires a user name and password".to_owned()),
        Code::InvalidArgument | Code::PermissionDenied | Code::Unauthenticated => {
            KvError::Denied(message.trim_start_matches("etcdserver: ").to_owned())
        }
        Code::Unimplemented => return Failure::NotApplied("the server is not etcd 3".to_owned()),
        _ if status.source().is_some() => return Failure::Uncertain(root_cause(status)),
        _ => return Failure::Uncertain(message.to_owned()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_after_a_proposal_are_uncertain() {
        for status in [
            Status::unavailable("etcdserver: request timed out"),
            Status::unavailable("etcdserver: request timed out, possibly due to previous leader failure"),
            Status::unavailable("etcdserver: leader changed"),
            Status::unavailable("etcdserver: server stopped"),
            Status::cancelled("operation was canceled"),
            Status::out_of_range("Error, decoded message length too large"),
            Status::resource_exhausted("grpc: trying to send message larger than max"),
            Status::unknown("an error of a future version"),
        ] {
            assert_eq!(classify(&status), Failure::Uncertain(status.message().to_owned()));
        }
    }

    #[test]
    fn only_a_handshake_that_the_server_ends_counts_as_rejected() {
        let tls = |error: rustls::Error| io::Error::new(io::ErrorKind::InvalidData, error);
        for (error, is_rejected) in [
            (tls(rustls::Error::AlertReceived(rustls::AlertDescription::BadCertificate)), true),
            (tls(rustls::InvalidMessage::InvalidContentType.into()), true),
            (io::ErrorKind::UnexpectedEof.into(), true),
            (io::ErrorKind::ConnectionReset.into(), true),
            (tls(rustls::CertificateError::UnknownIssuer.into()), false),
            (io::ErrorKind::ConnectionRefused.into(), false),
            (io::Error::other("cannot resolve reset.example"), false),
        ] {
            let status = Status::from_error(Box::new(ConnectError(error.into())));
            assert_eq!(is_connection_rejected(&status), is_rejected, "{status}");
        }
    }

    #[test]
    fn errors_before_a_proposal_can_be_retried() {
        for status in [
            Status::unavailable("etcdserver: no leader"),
            Status::resource_exhausted("etcdserver: too many requests"),
            Status::unknown("raft proposal dropped"),
        ] {
            assert_eq!(classify(&status), Failure::NotApplied(status.message().to_owned()));
        }
        let refused = Status::from_error(Box::new(ConnectError("connection refused".into())));
        assert_eq!(classify(&refused), Failure::NotApplied("connection refused".to_owned()));
    }
}
