//! Tells the requests of programs and of the console from those that other web pages make a browser send.

use std::net::IpAddr;

use axum::http::request::Parts;
use axum::http::uri::Authority;
use axum::http::{HeaderMap, Method, StatusCode, header};
use folio_service::service::Service;

use super::Failure;

/// The header of the requests that the console's script sends.
///
/// A page from another origin cannot set it without a CORS preflight, which the server always refuses.
const CONSOLE_HEADER: &str = "x-folio-console";

fn text(headers: &HeaderMap, name: impl header::AsHeaderName) -> &str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

/// Returns `true` for a request of a console page or of its script.
///
/// Only for these does a browser's password prompt supply a token.
pub(super) fn is_console(request: &Parts) -> bool {
    request.headers.contains_key(CONSOLE_HEADER)
        || request.method == Method::GET && is_console_path(request.uri.path())
}

pub(super) fn is_console_path(path: &str) -> bool {
    matches!(path, "/" | "/console") || path.starts_with("/console/")
}

/// Returns `true` if a browser will show the response as a page.
pub(super) fn is_navigation(headers: &HeaderMap) -> bool {
    // `Accept` does not tell, because Java's HTTP client asks for HTML by default.
    text(headers, "sec-fetch-dest") == "document" || headers.contains_key(header::UPGRADE_INSECURE_REQUESTS)
}

/// Returns `true` if the request has a header that browsers send with every request. A page cannot remove both.
fn may_be_browser(headers: &HeaderMap) -> bool {
    text(headers, header::USER_AGENT).starts_with("Mozilla/") || headers.contains_key(header::ACCEPT_LANGUAGE)
}

/// Refuses a request that a page from another origin has caused, unless it only follows a link.
pub(super) fn check(request: &Parts) -> Result<(), Failure> {
    let headers = &request.headers;
    let is_allowed = match (headers.get(header::ORIGIN), text(headers, "sec-fetch-site")) {
        // Browsers send `Origin` with every request that can change something.
        (Some(_), _) if !headers.contains_key(CONSOLE_HEADER) => false,
        // Browsers state the site only to HTTPS and loopback addresses.
        (Some(_), "") => {
            let origin = text(headers, header::ORIGIN).split_once("://");
            origin.is_some_and(|(_, authority)| authority == text(headers, header::HOST))
        }
        (Some(_), site) => site == "same-origin",
        // The time that a search takes would tell another page what it has found.
        (None, "cross-site" | "same-site") => text(headers, "sec-fetch-dest") == "document",
        (None, _) => true,
    };
    if is_allowed {
        Ok(())
    } else if headers.contains_key(CONSOLE_HEADER) {
        let reason = "requests from other web pages are not allowed; a reverse proxy must pass `Host` on with its port";
        Err(Failure::new(StatusCode::FORBIDDEN, reason))
    } else {
        Err(Failure::new(StatusCode::FORBIDDEN, "requests from web pages are not allowed"))
    }
}

/// Refuses a web page whose origin is not listed. Browsers let any page open a WebSocket, and state its origin.
pub(super) fn check_websocket(service: &Service, headers: &HeaderMap) -> Result<(), Failure> {
    let origin = text(headers, header::ORIGIN).to_ascii_lowercase();
    let allowed_origins = &service.settings.websocket_origins;
    if !headers.contains_key(header::ORIGIN)
        || allowed_origins.contains(&origin)
        || allowed_origins.contains("*")
    {
        return Ok(());
    }

    // Some libraries state the address that they connect to. So does a page that has pointed its host name at the
    // server, but a page cannot hide the headers of its browser.
    let is_browser = text(headers, header::USER_AGENT).starts_with("Mozilla/")
        || [header::ACCEPT_LANGUAGE, header::ACCEPT_ENCODING].iter().all(|name| headers.contains_key(name))
        || headers.contains_key("sec-fetch-site");
    let reason = "the request's origin is not listed in `webSocketAllowedOrigins`";
    if is_browser {
        return Err(Failure::new(StatusCode::FORBIDDEN, reason));
    }

    // A proxy may remove those headers, so their absence is not enough. A browser adds a password or a certificate
    // by itself, but never a token. The guard verifies the token next.
    let scheme = text(headers, header::AUTHORIZATION).split(' ').next().unwrap_or_default();
    let has_token = service.security.is_authenticating() && scheme.eq_ignore_ascii_case("Bearer");
    if has_token || is_own_host(&origin, headers) {
        return Ok(());
    }

    let remedy = "list it, send no `Origin`, or have the reverse proxy pass `Host` on";
    Err(Failure::new(StatusCode::FORBIDDEN, format!("{reason}; {remedy}")))
}

/// Returns `true` if `origin` is on loopback, or on the host that the client has addressed.
///
/// Ignores the ports, because reverse proxies change or omit them.
fn is_own_host(origin: &str, headers: &HeaderMap) -> bool {
    let Some(Ok(origin)) = origin.split_once("://").map(|(_, authority)| authority.parse::<Authority>())
    else {
        return false;
    };
    let is_named_by = |name: &str| {
        text(headers, name)
            .parse::<Authority>()
            .is_ok_and(|named| named.host().eq_ignore_ascii_case(origin.host()))
    };

    matches!(origin.host(), "localhost" | "127.0.0.1" | "[::1]")
        || is_named_by("host")
        || is_named_by("x-forwarded-host")
}

/// Returns `true` if a browser has addressed the server by a name that a web page could control.
///
/// A page can point its own host name at the server's address, and then has the server's origin. With
/// `allow_unauthenticated` any name may be used to read, but not to change.
pub(super) fn may_be_rebound(service: &Service, headers: &HeaderMap) -> bool {
    let is_browser = may_be_browser(headers);
    let is_ours = |host: &str| {
        host.eq_ignore_ascii_case("localhost")
            || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
            || service.settings.advertised_host.as_ref().is_some_and(|name| name.eq_ignore_ascii_case(host))
    };
    (headers.contains_key(header::ORIGIN) || is_browser && !service.settings.allow_unauthenticated)
        && service.security.anonymous().is_ok()
        && !text(headers, header::HOST).parse::<Authority>().is_ok_and(|authority| is_ours(authority.host()))
}
