//! The lookup of clients whose service URL starts with `http://` or `https://`.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use axum::extract::{Path, Query, State};
use axum::http::uri::Authority;
use axum::http::{HeaderMap, header};
use axum::{Extension, Json};
use folio_service::cluster::{Owner, Urls};
use folio_service::transport::Client;
use serde_json::{Value, json};

use crate::admin::request::url_host;
use crate::admin::{Access, Admin, Failure, Routes, TopicPath};

/// The header that names a listener if the query does not. An ingress can add it.
const LISTENER_HEADER: &str = "x-pulsar-listenername";

#[derive(Default, serde::Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(in crate::admin) struct Parameters {
    listener_name: String,
}

pub(super) fn add_routes(routes: &mut Routes) {
    routes.at("/lookup/v2/topic/{domain}/{tenant}/{namespace}/{topic}").get(Access::Lookup, lookup);
}

/// Returns the host that clients should connect to, in the form that it has in a URL.
fn host(advertised: Option<&str>, headers: &HeaderMap, local: IpAddr) -> String {
    let requested = headers.get(header::HOST).and_then(|value| Authority::try_from(value.as_bytes()).ok());
    let host = advertised.or(requested.as_ref().map(Authority::host));
    url_host(host.unwrap_or(&local.to_canonical().to_string()))
}

/// Returns the URLs at which the client that has sent `headers` can reach this broker.
pub(in crate::admin) fn own_urls(admin: &Admin, client: &Client, headers: &HeaderMap) -> Urls {
    admin.service.member.own_urls().unwrap_or_else(|| {
        let settings = &admin.service.settings;
        let host = host(settings.advertised_host.as_deref(), headers, client.server_address.ip());
        let url = |scheme: &str, listener: Option<SocketAddr>| {
            listener.map(|address| format!("{scheme}://{host}:{}", address.port()))
        };
        Urls {
            binary: url("pulsar", settings.binary.plain),
            binary_tls: url("pulsar+ssl", settings.binary.tls),
            http: url("http", settings.http.plain),
            https: url("https", settings.http.tls),
            ..Urls::default()
        }
        .with_listeners(settings)
    })
}

async fn lookup(
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
    Extension(client): Extension<Arc<Client>>,
    Query(parameters): Query<Parameters>,
    headers: HeaderMap,
) -> Result<Json<Value>, Failure> {
    let (name, service) = (path.name()?, &admin.service);
    if service.is_coordinator(&name.to_string()) {
        return respond(&admin, own_urls(&admin, &client, &headers), &parameters, &headers);
    }
    service.check_creatable(&name).await?;
    let urls = match service.member.owner(&name).await? {
        Owner::Other(urls) => urls,
        Owner::This => own_urls(&admin, &client, &headers),
    };
    respond(&admin, urls, &parameters, &headers)
}

fn respond(
    admin: &Admin,
    urls: Urls,
    parameters: &Parameters,
    headers: &HeaderMap,
) -> Result<Json<Value>, Failure> {
    let (service, listener_name) = (&admin.service, &parameters.listener_name);
    let in_header = headers.get(LISTENER_HEADER).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let listener = if listener_name.is_empty() { in_header } else { listener_name };
    let listener = service.settings.external_listener(listener);
    let Urls { binary: plain, binary_tls: tls, http, https, .. } = urls.of_listener(listener)?;
    // The C++ client needs `brokerUrl`, and `brokerUrlTls` or `brokerUrlSsl`, even if they are empty.
    let mut urls = json!({ "brokerUrl": plain.as_deref().unwrap_or_default(), "brokerUrlSsl": "" });
    for (field, url) in
        [("nativeUrl", plain), ("brokerUrlTls", tls), ("httpUrl", http), ("httpUrlTls", https)]
    {
        if let Some(url) = url {
            urls[field] = url.into();
        }
    }
    Ok(Json(urls))
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;

    use super::*;

    #[test]
    fn the_host_is_the_advertised_one_or_the_requested_one_or_the_local_address() {
        for (advertised, requested, expected) in [
            (Some("broker.test"), "localhost:80", "broker.test"),
            (Some("::2"), "localhost", "[::2]"),
            (None, "localhost:80", "localhost"),
            (None, "[::3]:80", "[::3]"),
            (None, "not/a host", "[::1]"),
        ] {
            let headers = HeaderMap::from_iter([(header::HOST, HeaderValue::from_static(requested))]);
            assert_eq!(host(advertised, &headers, "::1".parse().unwrap()), expected);
        }
    }
}
