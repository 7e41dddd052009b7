//! Decides who may act for another role: a proxy for its client, or a broker for its HTTP client.

use std::sync::Arc;

use super::{Principal, Security, failed, validate_role};
use crate::refusal::Refusal;

impl Security {
    fn is_proxy(&self, principal: &Principal) -> bool {
        principal.role.as_deref().is_some_and(|role| self.settings.proxy_roles.contains(role))
    }

    /// Returns the identity of a `sender` that forwards no role. Fails if it is a proxy.
    ///
    /// A proxy that has not authenticated its client names no role, and must not lend it its own.
    pub fn direct(&self, sender: Principal) -> Result<Principal, Refusal> {
        if self.settings.is_authorizing() && self.is_proxy(&sender) {
            return Err(failed("a role in `proxyRoles` must forward the role of its client"));
        }
        Ok(sender)
    }

    /// Checks that `sender` may forward roles. Without authorization any sender may, because all roles are equal.
    pub fn check_proxy(&self, sender: &Principal) -> Result<(), Refusal> {
        if self.settings.is_authorizing() && !self.is_proxy(sender) {
            let role = sender.role.as_deref().unwrap_or_default();
            return Err(failed(format_args!(
                "the role {role:?} acts as a proxy, but is not in `proxyRoles`"
            )));
        }
        Ok(())
    }

    /// Returns the identity of a client that a proxy or broker has authenticated as `role`.
    pub fn vouched(&self, role: &str) -> Result<Principal, Refusal> {
        validate_role(role).map_err(failed)?;

        let is_anonymous = self.settings.anonymous_role.as_deref() == Some(role);
        Ok(Principal { is_anonymous, ..Principal::named(role) })
    }

    /// Returns the identity of `client` when it connects through `proxy`.
    pub fn forward(&self, proxy: Principal, client: Principal) -> Result<Principal, Refusal> {
        self.check_proxy(&proxy)?;
        if self.settings.is_authorizing() && self.is_proxy(&client) {
            return Err(failed("a forwarded role must not be in `proxyRoles`"));
        }
        Ok(Principal { proxy: Some(Arc::new(proxy)), ..client })
    }

    /// Returns the identity of an HTTP request from `sender`, with the `values` of `X-Original-Principal`.
    pub fn identify_request(&self, sender: Principal, values: &[&[u8]]) -> Result<Principal, Refusal> {
        if !self.settings.is_authorizing() {
            return Ok(sender);
        }

        let role: String = match values {
            [] => String::new(),
            // Pulsar's proxy writes headers in Latin-1.
            [value] => value.iter().copied().map(char::from).collect(),
            // A proxy may add its header to one that its client has sent.
            _ => return Err(failed("the request has more than one `X-Original-Principal`")),
        };

        // A proxy that passes its client's `Authorization` header on also names that client's role.
        if role.is_empty() || sender.role.as_deref() == Some(&role) {
            return self.direct(sender);
        }
        self.forward(sender, self.vouched(&role)?)
    }

    /// Returns the identity of a `broker` that acts for an HTTP client with `role`, and for that client's proxy.
    ///
    /// A proxy may not do this even if it is a superuser: it would avoid `authenticateOriginalAuthData`.
    pub fn delegate(
        &self,
        broker: &Principal,
        role: &str,
        proxy_role: Option<&str>,
    ) -> Result<Principal, Refusal> {
        if !broker.is_verified() || !self.is_superuser(broker) || self.is_proxy(broker) {
            return Err(failed(
                "to serve a client with a certificate or a proxy from another broker, \
                 `brokerClientAuthenticationParameters` must identify a superuser that is not in `proxyRoles`",
            ));
        }

        let client = Principal { expires_at: broker.expires_at, ..self.vouched(role)? };
        match proxy_role {
            Some(proxy_role) => self.forward(Principal::named(proxy_role), client),
            None => self.direct(client),
        }
    }
}
