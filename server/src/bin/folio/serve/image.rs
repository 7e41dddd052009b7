//! What `--pulsar-image` adds for the tools that launch Pulsar's container image.

use std::ffi::OsString;

use folio::{Error, Server, ServerBuilder};

/// Returns `true` if `name` is in camel case, like Pulsar's settings and unlike most variables.
fn is_camel_case(name: &str) -> bool {
    name.starts_with(|first: char| first.is_ascii_lowercase())
        && name.contains(|letter: char| letter.is_ascii_uppercase())
        && name.chars().all(|letter| letter.is_ascii_alphanumeric() || letter == '.')
}

/// Returns `true` if the variable `name` may be a setting without a prefix.
pub(crate) fn is_unprefixed(name: &OsString) -> bool {
    name.to_str().is_some_and(is_camel_case)
}

/// Applies a variable without a prefix, or adds it to the warning about ignored settings.
pub(crate) fn apply(builder: ServerBuilder, name: &str, value: Option<&str>) -> Result<ServerBuilder, Error> {
    // The settings that are only checked cannot be read, but all of them accept an empty value.
    if builder.get(name).is_some() || builder.clone().set(name, "").is_ok() {
        return builder.set(name, value.ok_or_else(|| Error::Config("the value must be UTF-8".to_owned()))?);
    }
    // Without its value, a client's setting such as `authParams` is not taken for a security setting. A
    // misspelt one still fails, with a suggestion.
    let ignored = builder.clone().environment([(format!("PULSAR_PREFIX_{name}"), "")]);
    ignored.or_else(|_| builder.set(name, ""))
}

/// Logs a warning if other machines can use `server` without credentials.
pub(crate) fn warn_if_open(server: &Server, builder: &ServerBuilder) {
    let get = |key| builder.get(key).unwrap_or_default();
    let anonymous = get("anonymousUserRole");
    let is_superuser = get("authorizationEnabled") != "true"
        || get("superUserRoles").split(',').any(|role| role.trim() == anonymous);
    let is_open = get("authenticationEnabled") != "true" || !anonymous.is_empty() && is_superuser;
    let is_local = [server.address(), server.http_address()].iter().all(|at| at.ip().is_loopback());
    if is_open && !is_local {
        tracing::warn!(
            "clients need no authentication: anyone who reaches this server can read and delete all messages"
        );
    }
}

/// Returns the lines of Pulsar's log that launchers wait for, in Pulsar's order.
///
/// As in Pulsar, those about the default namespace appear only on the start that creates it.
pub(crate) fn readiness(admin_urls: &str, is_new_store: bool) -> String {
    let namespace = "\n  Created namespace public/default\
                     \n  Successfully updated the policies on namespace public/default";
    format!(
        "For launchers of Pulsar's image:\n  HTTP Service started at {admin_urls}\n  messaging service is ready{}",
        if is_new_store { namespace } else { "" }
    )
}
