//! Changes a dynamic setting on an administrator's request.

use futures_util::future::BoxFuture;

use super::Service;
use crate::config::dynamic;
use crate::refusal::Refusal;
use crate::security::{Login, Plugin, Principal, Secret, SecuritySettings};

fn names_file(parameters: &Secret) -> bool {
    parameters.0.starts_with("file:") || Login::parse(Plugin::Tls, parameters).is_ok()
}

/// Fails if `caller` could not undo the change. The configured roles would not help, because it overrides them.
fn check_remains_superuser(caller: &Principal, changed: &SecuritySettings) -> Result<(), String> {
    let mut roles =
        [Some(caller), caller.proxy()].into_iter().flatten().filter_map(|party| party.role.as_deref());
    match roles.find(|role| changed.is_authorizing() && !changed.superusers.contains(*role)) {
        Some(role) => Err(format!("`superUserRoles` must include {role:?}, which makes this request")),
        None => Ok(()),
    }
}

impl Service {
    /// Stores and applies the setting `name`, or restores its configured value if `value` is `None`.
    pub fn change_setting<'a>(
        &'a self,
        caller: &'a Principal,
        name: &'a str,
        value: Option<&'a str>,
    ) -> BoxFuture<'a, Result<(), Refusal>> {
        Box::pin(async move {
            let _changing = self.catalog.lock_changes().await?;
            if let Some(value) = value {
                let changed = self.live.preview(name, value)?.security;
                check_remains_superuser(caller, &changed)
                    .and_then(|()| self.check_new_login(name, &changed))
                    .map_err(|cause| dynamic::invalid_value(&cause))?;
            } else {
                dynamic::check_deletion(name)?;
            }

            self.change(&dynamic::record(), name, value.map(str::trim)).await?;
            tracing::info!(name, is_deleted = value.is_none(), "dynamic setting changed");
            Ok(())
        })
    }

    /// Checks the credentials for other clusters and brokers, if the setting `name` is a part of them.
    fn check_new_login(&self, name: &str, changed: &SecuritySettings) -> Result<(), String> {
        let has_new_parameters = name == "brokerClientAuthenticationParameters";
        if !has_new_parameters && name != "brokerClientAuthenticationPlugin" {
            return Ok(());
        }

        // Anyone could make the server send one of its files to an address of their choice.
        let is_open = self.security.is_open() || !changed.is_authorizing();
        if has_new_parameters && is_open && changed.peer_parameters.as_ref().is_some_and(names_file) {
            return Err(
                "`brokerClientAuthenticationParameters` may name a file at run time only if this server has \
                        authorization enabled"
                    .to_owned(),
            );
        }
        self.live.check_login(changed)
    }
}
