//! Parses service URLs.

use std::fmt;

use crate::error::Error;

const DEFAULT_PORT: u16 = 6650;
const DEFAULT_TLS_PORT: u16 = 6651;

/// The host and port of a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Address {
    /// A host name, or an IP address without brackets.
    pub(crate) host: String,
    pub(crate) port: u16,
    pub(crate) has_tls: bool,
}

impl Address {
    /// Parses `pulsar://host[:port][/]`, or the same with `pulsar+ssl`.
    pub(crate) fn parse(url: &str) -> Result<Self, Error> {
        let invalid = |reason| Error::InvalidUrl { url: url.to_owned(), reason };
        let (has_tls, rest) = match url.split_once("://") {
            Some(("pulsar", rest)) => (false, rest),
            Some(("pulsar+ssl", rest)) if cfg!(feature = "tls") => (true, rest),
            Some(("pulsar+ssl", _)) => return Err(invalid("TLS needs the feature `tls` of folio-client")),
            _ => return Err(invalid("expected pulsar://host:port")),
        };
        let authority = rest.strip_suffix('/').unwrap_or(rest);
        if authority.contains([',', ';']) {
            return Err(invalid("only one host is supported"));
        }
        if authority.contains(['/', '?', '#', '@']) {
            return Err(invalid("expected only a host and a port"));
        }
        let (host, port) = match authority.strip_prefix('[') {
            Some(rest) => rest.split_once(']').ok_or_else(|| invalid("the IPv6 address lacks its `]`"))?,
            None => authority.split_at(authority.find(':').unwrap_or(authority.len())),
        };
        if host.is_empty() {
            return Err(invalid("the host is missing"));
        }
        let port = match port {
            "" => Some(if has_tls { DEFAULT_TLS_PORT } else { DEFAULT_PORT }),
            _ => port.strip_prefix(':').and_then(|port| port.parse().ok()).filter(|port| *port > 0),
        };
        let port = port.ok_or_else(|| invalid("the port must be a number from 1 to 65535"))?;
        Ok(Self { host: host.to_owned(), port, has_tls })
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, port, .. } = self;
        if host.contains(':') { write!(f, "[{host}]:{port}") } else { write!(f, "{host}:{port}") }
    }
}

#[cfg(test)]
mod tests {
    use super::Address;

    #[test]
    fn valid_urls_give_their_host_and_port() {
        for (url, address) in [
            ("pulsar://localhost:1", "localhost:1"),
            ("pulsar://127.0.0.1/", "127.0.0.1:6650"),
            ("pulsar://[::1]:7", "[::1]:7"),
            ("pulsar://[::1]", "[::1]:6650"),
            #[cfg(feature = "tls")]
            ("pulsar+ssl://localhost", "localhost:6651"),
        ] {
            assert_eq!(Address::parse(url).unwrap().to_string(), address);
        }
    }

    #[test]
    fn invalid_urls_name_the_problem() {
        for (url, problem) in [
            ("localhost:6650", "expected pulsar://host:port"),
            ("http://localhost:8080", "expected pulsar://host:port"),
            #[cfg(not(feature = "tls"))]
            ("pulsar+ssl://localhost:6651", "TLS"),
            ("pulsar://:6650", "host is missing"),
            ("pulsar://a:1,b:2", "one host"),
            ("pulsar://a:1/topic", "only a host and a port"),
            ("pulsar://a:0", "port must be"),
            ("pulsar://a:65536", "port must be"),
            ("pulsar://[::1", "IPv6"),
        ] {
            let error = Address::parse(url).unwrap_err().to_string();
            assert!(error.contains(url) && error.contains(problem), "{error}");
        }
    }
}
