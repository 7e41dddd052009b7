//! Recognizes the security settings that Folio cannot enforce, so that none is ignored.

/// A setting of Pulsar that Folio accepts only if it is empty or has a value that asks for nothing more.
pub(super) struct Fixed {
    pub(super) name: &'static str,
    accepted: &'static [&'static str],
    reason: &'static str,
}

impl Fixed {
    /// Fails unless `value` is accepted. The error does not contain `value`.
    pub(super) fn check(&self, value: &str) -> Result<(), String> {
        let Self { name, accepted, reason } = self;
        let value = value.trim();
        let matches = |accepted: &&str| match *accepted {
            ANY_SECONDS => value.parse::<u32>().is_ok(),
            accepted => accepted.eq_ignore_ascii_case(value),
        };
        if value.is_empty() || accepted.iter().any(matches) {
            return Ok(());
        }
        let describe = |value: &&'static str| match *value {
            ANY_SECONDS => [" or ", ANY_SECONDS, ""],
            value => [" or `", value, "`"],
        };
        let values: String = accepted.iter().flat_map(describe).collect();
        Err(format!("`{name}` must be empty{values}: {reason}"))
    }
}

/// Fails with all of `errors`, one on each line, so that they can be corrected at once.
pub(super) fn report(errors: &[String]) -> Result<(), String> {
    // A file that is not a configuration has an error in each line.
    const MAX_SHOWN: usize = 100;
    let (shown, rest) = errors.split_at(errors.len().min(MAX_SHOWN));
    match (shown.len(), rest.len()) {
        (0, _) => Ok(()),
        (_, 0) => Err(shown.join("\n")),
        (_, more) => Err(format!("{}\nand {more} more errors", shown.join("\n"))),
    }
}

const PROVIDERS: &str = "Folio authenticates only with tokens, passwords and client certificates";
const PERMISSIONS: &str = "Folio has only its built-in permissions, for exact role names";
const KEY_STORES: &str = "Folio reads certificates and keys only from PEM files";
const TLS_LIBRARY: &str = "Folio's TLS implementation and ciphers cannot be changed";
const PROXIES: &str = "Folio does not accept the addresses that a proxy forwards";
const PLUGINS: &str = "Folio does not run plugins";
const BOOKKEEPER: &str = "Folio does not use BookKeeper";

/// Stands for every interval, if Folio acts at least as soon as any of them asks for.
const ANY_SECONDS: &str = "a number of seconds";
const FALSE: &[&str] = &["false"];
const SSL_FACTORY: &[&str] = &["org.apache.pulsar.common.util.DefaultPulsarSslFactory"];

macro_rules! fixed {
    ($($name:literal, $accepted:expr, $reason:expr;)+) => {
        &[$(Fixed { name: $name, accepted: $accepted, reason: $reason }),+]
    };
}

pub(super) const FIXED: &[Fixed] = fixed! {
    "authenticationRefreshCheckSeconds", &[ANY_SECONDS], "Folio checks each token when it expires";
    "authenticationRoleLoggingAnonymizer", &["NONE"], "Folio logs roles as they are";
    "strictAuthMethod", FALSE, "Folio selects the provider of an HTTP request by its credentials";
    "openIDFallbackDiscoveryMode", &["DISABLED"], "Folio contacts only `openIDAllowedTokenIssuers`";
    "openIDCacheSize", &["5"], "Folio caches the keys of every allowed issuer";
    "athenzDomainNames", &[], PROVIDERS;
    "saslJaasClientAllowedIds", &[".*pulsar.*"], PROVIDERS;
    "saslJaasServerSectionName", &["PulsarBroker"], PROVIDERS;
    "saslJaasBrokerSectionName", &["PulsarBroker", "Broker"], PROVIDERS;
    "inflightSaslContextExpiryMs", &["30000"], PROVIDERS;
    "maxInflightSaslContext", &["50000"], PROVIDERS;
    "kinitCommand", &["/usr/bin/kinit"], PROVIDERS;
    "authorizationProvider", &["org.apache.pulsar.broker.authorization.PulsarAuthorizationProvider"], PERMISSIONS;
    "authorizationAllowWildcardsMatching", FALSE, PERMISSIONS;
    "haProxyProtocolEnabled", FALSE, PROXIES;
    "webServiceHaProxyProtocolEnabled", FALSE, PROXIES;
    "webServiceTrustXForwardedFor", FALSE, PROXIES;
    "bindAddresses", &[], "Folio listens only on `bindAddress`";
    "brokerInterceptors", &[], PLUGINS;
    "entryFilterNames", &[], PLUGINS;
    "replicationTlsEnabled", FALSE, "set `brokerClientTlsEnabled` instead";
    "tlsHostnameVerificationEnabled", &["false", "true"], "Folio always verifies host names";
    "tlsAllowInsecureConnection", FALSE, "Folio always verifies certificates";
    "tlsEnabledWithKeyStore", FALSE, KEY_STORES;
    "tlsKeyStore", &[], KEY_STORES;
    "tlsKeyStoreType", &["JKS"], KEY_STORES;
    "tlsTrustStore", &[], KEY_STORES;
    "tlsTrustStoreType", &["JKS"], KEY_STORES;
    "brokerClientTlsEnabledWithKeyStore", FALSE, KEY_STORES;
    "brokerClientTlsKeyStoreType", &["JKS"], KEY_STORES;
    "brokerClientTlsTrustStoreType", &["JKS"], KEY_STORES;
    "tlsCiphers", &[], TLS_LIBRARY;
    "webServiceTlsCiphers", &[], TLS_LIBRARY;
    "webServiceTlsProtocols", &[], "`tlsProtocols` applies to both TLS ports";
    "tlsProvider", &[], TLS_LIBRARY;
    "webServiceTlsProvider", &["Conscrypt"], TLS_LIBRARY;
    "sslFactoryPlugin", SSL_FACTORY, TLS_LIBRARY;
    "brokerClientSslFactoryPlugin", SSL_FACTORY, TLS_LIBRARY;
    "bookkeeperTLSProviderFactoryClass", &["org.apache.bookkeeper.tls.TLSContextFactory"], BOOKKEEPER;
    "bookkeeperTLSClientAuthentication", FALSE, BOOKKEEPER;
    "bookkeeperTLSKeyFileType", &["PEM"], BOOKKEEPER;
    "bookkeeperTLSTrustCertTypes", &["PEM"], BOOKKEEPER;
    "bookkeeperTlsCertFilesRefreshDurationSeconds", &["300"], BOOKKEEPER;
    "bookkeeper_tlsHostnameVerificationEnabled", FALSE, BOOKKEEPER;
};

/// How the words that mark a key as a security setting start.
const STEMS: &[&str] = &[
    "acl",
    "anonym",
    "athenz",
    "auth",
    "cert",
    "cipher",
    "credential",
    "crypt",
    "encrypt",
    "insecure",
    "jaas",
    "jwk",
    "jwt",
    "kerberos",
    "keystore",
    "mtls",
    "oauth",
    "oidc",
    "openid",
    "passw",
    "permission",
    "role",
    "sasl",
    "secret",
    "secur",
    "ssl",
    "superuser",
    "tls",
    "token",
    "trust",
];

/// Returns `true` if a word of `key`, which is in camel or snake case, is about security.
pub(super) fn is_about_security(key: &str) -> bool {
    let (bytes, lowercase) = (key.as_bytes(), key.to_ascii_lowercase());
    let starts_word = |index: usize| {
        let Some(previous) = index.checked_sub(1).map(|index| bytes[index]) else { return true };
        let ends_acronym = bytes.get(index + 1).is_some_and(u8::is_ascii_lowercase);
        !previous.is_ascii_alphabetic()
            || bytes[index].is_ascii_uppercase() && (previous.is_ascii_lowercase() || ends_acronym)
    };
    STEMS.iter().flat_map(|stem| lowercase.match_indices(stem)).any(|(index, _)| starts_word(index))
}
