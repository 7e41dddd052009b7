//! Configures a server.

use std::net::SocketAddr;
use std::path::Path;

use folio_broker::BrokerBuilder;

use crate::config::{self, Settings};
use crate::limits::Limits;
use crate::server::{Error, Server};

/// Configures and starts a [`Server`].
#[derive(Clone, Debug)]
#[must_use = "a builder does nothing until `open` or `in_memory` is called"]
pub struct ServerBuilder {
    settings: Settings,
}

impl ServerBuilder {
    pub(crate) fn new() -> Self {
        Self { settings: Settings::default() }
    }

    /// Sets the address of the binary protocol. Defaults to a free port on 127.0.0.1.
    pub fn listen(mut self, listen: SocketAddr) -> Self {
        self.settings.binary.set_plain(listen);
        self
    }

    /// Sets the address of the admin routes. Defaults to a free port on 127.0.0.1.
    pub fn http(mut self, http: SocketAddr) -> Self {
        self.settings.http.set_plain(http);
        self
    }

    /// Sets the limits on messages, clients and buffers.
    pub fn limits(mut self, limits: Limits) -> Self {
        self.settings.limits = limits;
        self
    }

    /// Allows addresses other than loopback. Anyone who can reach them can read and delete all messages.
    pub fn allow_unauthenticated(mut self, allow_unauthenticated: bool) -> Self {
        self.settings.allow_unauthenticated = allow_unauthenticated;
        self
    }

    /// Sets the setting that Pulsar's `broker.conf` calls `key`.
    ///
    /// # Errors
    /// Returns [`Error::Config`] if Folio has no such setting, or `value` is invalid.
    pub fn set(mut self, key: &str, value: &str) -> Result<Self, Error> {
        config::set(&mut self.settings, key, value).map_err(Error::Config)?;
        Ok(self)
    }

    /// Starts a server that syncs its messages to the directory `path`, which is created if necessary.
    ///
    /// Blocks while the store is recovered.
    ///
    /// # Errors
    /// Fails if a setting is invalid, a port is in use, or the store cannot be [opened](BrokerBuilder::open).
    pub fn open(self, path: impl AsRef<Path>) -> Result<Server, Error> {
        Server::start(self.settings, |broker| broker.open(path))
    }

    /// Starts a server that stores everything in memory.
    ///
    /// # Errors
    /// Fails if a setting is invalid or a port is in use.
    pub fn in_memory(self) -> Result<Server, Error> {
        Server::start(self.settings, BrokerBuilder::in_memory)
    }
}
