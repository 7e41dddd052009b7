//! Checks the new value of a dynamic setting against the settings that the server has started with.
//!
//! Each broker repeats these checks when it reads a stored value, because its own settings may differ.

use crate::config::Settings;
use crate::limits;

pub(in crate::config) fn publish_buffer(configured: &Settings, changed: &Settings) -> Result<(), String> {
    let bytes = changed.limits.max_buffered_bytes;
    if bytes < limits::max_frame_bytes(&changed.limits) {
        return Err(
            "`maxMessagePublishBufferSizeInMB` must exceed `maxMessageSize` by at least 10 KiB".to_owned()
        );
    }

    // A cluster's log and queues are sized when the broker starts, and close producers if they overflow.
    let max_bytes = configured.limits.max_buffered_bytes;
    if configured.is_cluster && bytes > max_bytes {
        return Err(format!(
            "in a cluster, raising `maxMessagePublishBufferSizeInMB` above {} needs a restart",
            max_bytes >> 20
        ));
    }
    Ok(())
}

pub(in crate::config) fn superusers(configured: &Settings, changed: &Settings) -> Result<(), String> {
    // Anyone could otherwise store roles that take effect when authorization is enabled later.
    if !configured.security.is_authorizing() {
        return Err("`superUserRoles` needs `authorizationEnabled`".to_owned());
    }
    if changed.security.superusers.is_empty() {
        return Err("`superUserRoles` must not be empty".to_owned());
    }

    let is_open = |Settings { security, .. }: &Settings| {
        security.anonymous_role.as_ref().is_some_and(|role| security.superusers.contains(role))
    };
    if is_open(changed) && !is_open(configured) {
        return Err("adding `anonymousUserRole` to `superUserRoles` needs a restart".to_owned());
    }
    Ok(())
}

pub(in crate::config) fn peer_tls(configured: &Settings, changed: &Settings) -> Result<(), String> {
    let has_tls_ports = configured.binary.tls.is_some() && configured.http.tls.is_some();
    if changed.security.requires_peer_tls && configured.is_cluster && !has_tls_ports {
        return Err(
            "in a cluster, `brokerClientTlsEnabled` needs `brokerServicePortTls` and `webServicePortTls`"
                .to_owned(),
        );
    }
    Ok(())
}
