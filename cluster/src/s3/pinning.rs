//! The HTTP client for a trust file that is more than a list of roots, for example because it pins a certificate.
//!
//! The client of `object_store` takes no verifier, so this one applies its options again. It uses only HTTP/1.1, and
//! tries the addresses of a host in the system's order.

use std::fmt::Display;
use std::str::FromStr;
use std::sync::Arc;

use folio_trust::{ServerVerifier, Trusted};
use humantime::Duration;
use object_store::{ClientConfigKey as Key, ClientOptions};
use reqwest::{Client, NoProxy, Proxy};
use rustls::ClientConfig;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

use crate::error::Error;

fn invalid(key: Key, error: impl Display) -> Error {
    Error::Config(format!("AWS_{} is invalid: {error}", key.as_ref().to_ascii_uppercase()))
}

fn unusable(error: impl Display) -> Error {
    Error::Config(format!("cannot create the HTTP client: {error}"))
}

fn parse<T: FromStr<Err: Display>>(options: &ClientOptions, key: Key) -> Result<Option<T>, Error> {
    options.get_config_value(&key).map(|text| text.parse().map_err(|error| invalid(key, error))).transpose()
}

/// Returns `true` if the flag `key` has one of the values that `object_store` takes as true.
fn is_set(options: &ClientOptions, key: Key) -> bool {
    let value = options.get_config_value(&key).unwrap_or_default();
    matches!(value.to_ascii_lowercase().as_str(), "1" | "true" | "on" | "yes" | "y")
}

pub(super) fn verifies_certificates(options: &ClientOptions) -> bool {
    !is_set(options, Key::AllowInvalidCertificates)
}

fn tls_config(options: &ClientOptions, trusted: Trusted) -> Result<ClientConfig, Error> {
    let mut verifier = ServerVerifier::new(trusted);
    if !is_set(options, Key::NoSystemCertificates) {
        verifier.add_roots(rustls_native_certs::load_native_certs().certs);
    }
    if options.get_config_value(&Key::ProxyUrl).is_some()
        && let Some(pem) = options.get_config_value(&Key::ProxyCaCertificate)
    {
        let certificates = CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<Vec<_>, _>>();
        verifier.add_roots(certificates.map_err(|_| invalid(Key::ProxyCaCertificate, "it is not PEM"))?);
    }

    // Named, because the program may have enabled another provider too.
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let builder = builder.map_err(unusable)?.dangerous().with_custom_certificate_verifier(Arc::new(verifier));
    Ok(builder.with_no_client_auth())
}

pub(super) fn client(options: &ClientOptions, trusted: Trusted) -> Result<Client, Error> {
    let user_agent = options.get_config_value(&Key::UserAgent).unwrap_or_else(|| "folio".to_owned());
    let mut builder = Client::builder()
        .tls_backend_preconfigured(tls_config(options, trusted)?)
        .https_only(!is_set(options, Key::AllowHttp))
        .http1_only()
        .user_agent(user_agent);
    // The size of an object is its `Content-Length`, which decompression would remove.
    builder = builder.no_gzip().no_brotli().no_zstd().no_deflate();

    if let Some(url) = options.get_config_value(&Key::ProxyUrl) {
        let excluded =
            options.get_config_value(&Key::ProxyExcludes).and_then(|hosts| NoProxy::from_string(&hosts));
        // The error would show the URL, which may have a password.
        let proxy = Proxy::all(url).map_err(|error| invalid(Key::ProxyUrl, error.without_url()))?;
        builder = builder.proxy(proxy.no_proxy(excluded));
    }

    if let Some(timeout) = parse::<Duration>(options, Key::Timeout)? {
        builder = builder.timeout(*timeout);
    }
    if let Some(timeout) = parse::<Duration>(options, Key::ConnectTimeout)? {
        builder = builder.connect_timeout(*timeout);
    }
    if let Some(timeout) = parse::<Duration>(options, Key::ReadTimeout)? {
        builder = builder.read_timeout(*timeout);
    }
    if let Some(timeout) = parse::<Duration>(options, Key::PoolIdleTimeout)? {
        builder = builder.pool_idle_timeout(*timeout);
    }
    if let Some(max) = parse(options, Key::PoolMaxIdlePerHost)? {
        builder = builder.pool_max_idle_per_host(max);
    }
    builder.build().map_err(unusable)
}
