//! The client's error type.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use folio_wire::EntryError;
use folio_wire::protocol::command::ErrorCode;

/// An error from a [`Client`](crate::Client), or from one of its producers or consumers.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The service URL, or a URL from a lookup, is invalid.
    #[error("invalid URL `{url}`: {reason}")]
    #[non_exhaustive]
    InvalidUrl {
        /// The URL.
        url: String,
        /// What is wrong with it.
        reason: &'static str,
    },
    /// The TCP connection could not be established, or the TLS handshake failed.
    #[error("cannot connect to {address}: {cause}")]
    #[non_exhaustive]
    Connect {
        /// The server's host and port.
        address: String,
        /// The error of the operating system or the resolver.
        cause: Arc<io::Error>,
    },
    /// The server did not answer a request or a keep-alive ping in time.
    #[error("{address} did not answer {request} within {after:?}")]
    #[non_exhaustive]
    Timeout {
        /// The server's host and port.
        address: String,
        /// A description of the request.
        request: &'static str,
        /// The time limit.
        after: Duration,
    },
    /// The connection was lost. Entries in flight may or may not have been stored.
    #[error("lost the connection to {address}: {cause}")]
    #[non_exhaustive]
    Disconnected {
        /// The server's host and port.
        address: String,
        /// The I/O error, which is of the kind `UnexpectedEof` if the server closed the connection.
        cause: Arc<io::Error>,
    },
    /// The server closed the producer or consumer.
    #[error("closed by the server, which is shutting down or has unloaded, deleted or reset the topic")]
    Closed,
    /// The server refused a request or an entry.
    #[error("{message} (server error {code:?})")]
    #[non_exhaustive]
    Server {
        /// The kind of failure. Codes that this crate does not know are reported as `Unknown`.
        code: ErrorCode,
        /// The server's description.
        message: String,
    },
    /// The server violated the protocol, or does not speak it.
    #[error("protocol error from {address}: {problem}")]
    #[non_exhaustive]
    Protocol {
        /// The server's host and port.
        address: String,
        /// A description of the violation.
        problem: String,
    },
    /// The entry does not fit in a frame that the server accepts. It was not sent.
    #[error("an entry of {bytes} bytes exceeds the server's maximum message size of {max} bytes")]
    #[non_exhaustive]
    TooLarge {
        /// The size of the entry.
        bytes: usize,
        /// The maximum message size that the server announced.
        max: usize,
    },
    /// The entry is malformed. It was not sent.
    #[error("invalid entry: {0}")]
    InvalidEntry(EntryError),
    /// The file of trusted certificates could not be loaded.
    #[error("cannot load trusted certificates from {}: {problem}", path.display())]
    #[non_exhaustive]
    TrustFile {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        problem: String,
    },
}

impl Error {
    /// Returns `true` if the cause is usually temporary, so that a new producer or consumer may succeed.
    pub fn is_retryable(&self) -> bool {
        use ErrorCode::{Metadata, Persistence, ProducerHeldByQuota, ServiceNotReady, TooManyRequests};
        match self {
            // This kind means that TLS failed, for example because the certificate is not trusted.
            Self::Connect { cause, .. } => cause.kind() != io::ErrorKind::InvalidData,
            Self::Timeout { .. } | Self::Disconnected { .. } | Self::Closed => true,
            Self::Server { code, .. } => {
                matches!(
                    code,
                    Metadata | Persistence | ProducerHeldByQuota | ServiceNotReady | TooManyRequests
                )
            }
            _ => false,
        }
    }

    pub(crate) fn server(code: i32, message: String) -> Self {
        Self::Server { code: code.try_into().unwrap_or(ErrorCode::Unknown), message }
    }
}
