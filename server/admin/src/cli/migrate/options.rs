//! The command line, and the client of each side.

use std::path::{Path, PathBuf};

use folio_service::names::validate_namespace;
use serde_json::Value;

use crate::cli::call::Arguments;
use crate::cli::http::Client;
use crate::cli::profile::Profile;

pub const EXIT_CODES: &str = "\
Exit codes:
  0  the plan can be applied; with --apply, both sides agree except for the warnings;
     with --final, the clients may also move to Folio
  1  something was refused or has failed, or the sides differ
  2  the command could not start";

const CREDENTIALS: &str = "Credentials, of a superuser on each side";
const REPLICATOR: &str = "How Pulsar's brokers reach Folio";

/// Something that cannot be migrated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Loss {
    /// Values that only a compacted ledger has.
    Compacted,
    /// Missing messages of topics that have a retention, but no subscription.
    Retained,
    /// The rule that a subscription's name starts with its role.
    SubscriptionAuthMode,
}

impl Loss {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Compacted => "compacted",
            Self::Retained => "retained",
            Self::SubscriptionAuthMode => "subscription-auth-mode",
        }
    }
}

#[derive(Debug, clap::Args)]
pub struct Migrate {
    /// The URL of Pulsar's admin API.
    #[arg(long, value_name = "URL")]
    pub(super) from: String,
    /// The URL of Folio's admin API.
    #[arg(long, value_name = "URL")]
    to: String,
    /// A namespace to migrate. Can be repeated. Defaults to all but Pulsar's own.
    #[arg(long = "namespace", value_name = "TENANT/NAMESPACE", value_parser = parse_namespace)]
    pub(super) namespaces: Vec<String>,
    /// Make the changes, instead of only printing them. Repeat it to carry over the latest positions.
    #[arg(long)]
    pub(super) apply: bool,
    /// Make this the last run: check that the clients have left Pulsar, and set the postponed policies.
    #[arg(long = "final", requires = "apply")]
    pub(super) is_final: bool,
    /// Report this loss as a warning instead of a difference. Can be repeated.
    #[arg(long = "accept", value_name = "LOSS", value_enum)]
    pub(super) accepted: Vec<Loss>,
    /// How long to wait for a response, or for a replicator that makes no progress.
    #[arg(long, value_name = "SECONDS", default_value_t = 120, value_parser = clap::value_parser!(u32).range(1..))]
    pub(super) timeout: u32,

    /// Authenticate to Pulsar with the token in this file.
    #[arg(long, value_name = "FILE", help_heading = CREDENTIALS)]
    from_token_file: Option<String>,
    /// For Pulsar, trust the certificates in this PEM file instead of the system's.
    #[arg(long, value_name = "FILE", help_heading = CREDENTIALS)]
    from_trust_file: Option<String>,
    /// A client.conf for Pulsar, which can also have a password or a client certificate.
    #[arg(long, value_name = "FILE", help_heading = CREDENTIALS)]
    from_config: Option<PathBuf>,
    /// Authenticate to Folio with the token in this file.
    #[arg(long, value_name = "FILE", help_heading = CREDENTIALS)]
    to_token_file: Option<String>,
    /// For Folio, trust the certificates in this PEM file instead of the system's.
    #[arg(long, value_name = "FILE", help_heading = CREDENTIALS)]
    to_trust_file: Option<String>,
    /// A client.conf for Folio.
    #[arg(long, value_name = "FILE", help_heading = CREDENTIALS)]
    to_config: Option<PathBuf>,

    /// Folio's service URL. Defaults to the one that it advertises, with TLS if --to has TLS.
    #[arg(long, value_name = "URL", help_heading = REPLICATOR)]
    pub(super) replicator_url: Option<String>,
    /// The URL of Folio's admin API. Defaults to the one that it advertises.
    #[arg(long, value_name = "URL", help_heading = REPLICATOR)]
    pub(super) replicator_admin_url: Option<String>,
    /// A file with the token for Folio. Pulsar stores the token.
    #[arg(long, value_name = "FILE", help_heading = REPLICATOR)]
    pub(super) replicator_token_file: Option<PathBuf>,
    /// The path, on Pulsar's brokers, of a PEM file with the certificates to trust.
    #[arg(long, value_name = "PATH", help_heading = REPLICATOR)]
    pub(super) replicator_trust_path: Option<String>,
    /// Replace the URLs that Pulsar has for a cluster of Folio's name. This redirects all its namespaces.
    #[arg(long, requires = "replicator_url", requires = "replicator_admin_url", help_heading = REPLICATOR)]
    pub(super) update_cluster: bool,
}

fn parse_namespace(text: &str) -> Result<String, String> {
    validate_namespace(text).map_err(|refusal| refusal.message)?;
    Ok(text.to_owned())
}

impl Migrate {
    pub(super) fn pulsar_client(&self) -> Result<Client, String> {
        let token_file = self.from_token_file.as_deref();
        self.client(
            "--from",
            &self.from,
            token_file,
            self.from_trust_file.as_deref(),
            self.from_config.as_deref(),
        )
    }

    pub(super) fn folio_client(&self) -> Result<Client, String> {
        let token_file = self.to_token_file.as_deref();
        self.client("--to", &self.to, token_file, self.to_trust_file.as_deref(), self.to_config.as_deref())
    }

    fn client(
        &self,
        flag: &str,
        url: &str,
        token_file: Option<&str>,
        trust_file: Option<&str>,
        config: Option<&Path>,
    ) -> Result<Client, String> {
        let options = [
            ("admin-url", Value::from(url)),
            ("token-file", token_file.into()),
            ("tls-trust-cert-path", trust_file.into()),
            ("request-timeout", self.timeout.into()),
        ];

        // The errors name the options of `folio admin`.
        let profile = Profile::load_explicit(&Arguments(options.into()), config).map_err(|cause| {
            cause
                .replace("--admin-url, or `webServiceUrl` in client.conf,", flag)
                .replace("--token-file", &format!("{flag}-token-file"))
                .replacen("client.conf", &format!("{flag}-config"), 1)
        })?;
        Ok(Client::new(profile)?.reusing_connections())
    }
}
