//! `Debug` for the messages that contain credentials, which must not reach a log.

use std::fmt;

use super::command::{AuthData, Connect};

impl fmt::Debug for Connect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connect")
            .field("client_version", &self.client_version)
            .field("protocol_version", &self.protocol_version)
            .field("proxy_to_broker_url", &self.proxy_to_broker_url)
            .field("auth_method", &self.auth_method)
            .field("original_principal", &self.original_principal)
            .field("original_auth_method", &self.original_auth_method)
            .field("proxy_version", &self.proxy_version)
            .field("features", &self.features)
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for AuthData {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AuthData").field("method", &self.method).finish_non_exhaustive()
    }
}
