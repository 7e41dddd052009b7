//! The settings that Folio enforces, by name.

use super::Settings;
use super::values::{Flag, Form, Optional, Range, Roles, Seconds, Text, items};

const DAY: u64 = 24 * 60 * 60;

pub(super) struct Setting {
    pub(super) name: &'static str,
    /// Stores a value, or returns the expected form.
    pub(super) set: fn(&mut Settings, &str) -> Result<(), String>,
    #[allow(dead_code)]
    pub(super) show: fn(&Settings) -> String,
}

/// Declares a setting that is stored in one field of [`Settings`].
macro_rules! field {
    ($name:literal, $form:expr, $($field:ident).+) => {
        Setting {
            name: $name,
            set: |settings, text| $form.parse(text).map(|value| settings.$($field).+ = value),
            show: |settings| $form.show(&settings.$($field).+),
        }
    };
}

/// Declares the port of a listener.
macro_rules! port {
    ($name:literal, $protocol:ident.$listener:ident) => {
        Setting {
            name: $name,
            set: |settings, text| {
                let port = Optional(Range(0, u16::MAX)).parse(text)?;
                settings.$protocol.$listener = port.map(|port| (settings.$protocol.host, port).into());
                Ok(())
            },
            show: |settings| settings.$protocol.$listener.map(|at| at.port().to_string()).unwrap_or_default(),
        }
    };
}

pub(super) const SETTINGS: &[Setting] = &[
    field!("clusterName", Text, cluster),
    field!("advertisedAddress", Optional(Text), advertised_host),
    port!("brokerServicePort", binary.plain),
    port!("brokerServicePortTls", binary.tls),
    port!("webServicePort", http.plain),
    port!("webServicePortTls", http.tls),
    field!("schemaCompatibilityStrategy", Text, schema_strategy),
    field!("isAllowAutoUpdateSchemaEnabled", Flag, allows_schema_updates),
    field!("isSchemaValidationEnforced", Flag, requires_schemas),
    field!("replicationMaxReadProcessingStepsPerTurn", Range(1, u32::MAX), replication_steps),
    field!("tlsCertificateFilePath", Optional(Text), security.tls_certificate),
    field!("tlsKeyFilePath", Optional(Text), security.tls_key),
    field!("tlsCertRefreshCheckDurationSec", Seconds(1, 365 * DAY), security.tls_refresh),
    Setting {
        name: "tlsProtocols",
        set: |settings, text| {
            settings.security.allows_tls12 = text.is_empty() || items(text).any(|item| item == "TLSv1.2");
            Ok(())
        },
        show: |settings| if settings.security.allows_tls12 { "TLSv1.3,TLSv1.2" } else { "TLSv1.3" }.into(),
    },
    field!("authenticationEnabled", Flag, security.is_authenticating),
    field!("tokenSecretKey", Optional(Text), security.token_secret_key),
    field!("tokenPublicKey", Optional(Text), security.token_public_key),
    field!("tokenPublicAlg", Text, security.token_public_algorithm),
    field!("tokenAuthClaim", Text, security.role_claim),
    field!("tokenAudienceClaim", Optional(Text), security.audience_claim),
    field!("tokenAudience", Optional(Text), security.audience),
    field!("tokenAllowedClockSkewSeconds", Seconds(0, DAY), security.clock_skew),
    field!("anonymousUserRole", Optional(Text), security.anonymous_role),
    field!("authenticateMetricsEndpoint", Flag, security.is_protecting_metrics),
    field!("authorizationEnabled", Flag, security.is_authorizing),
    field!("superUserRoles", Roles, security.superusers),
    field!("brokerClientAuthenticationParameters", Optional(Text), security.peer_token),
    field!("brokerClientTrustCertsFilePath", Optional(Text), security.peer_trust),
];
