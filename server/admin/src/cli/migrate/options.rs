//! The command line.

use std::path::PathBuf;

use folio_service::names::{TopicName, validate_namespace};

use super::connection::Connection;
use super::source::parse_name;

pub const EXIT_CODES: &str = "\
Exit codes:
  0  the plan can be applied; with --apply, both sides agree except for the warnings;
     with --final, the clients may also move to Folio
  1  something was refused or has failed, or the sides differ
  2  the command could not start";

const REPLICATOR: &str = "How Pulsar's brokers reach Folio";

/// Something that cannot be migrated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Loss {
    /// Compacted values that cannot be copied.
    Compacted,
    /// Missing messages of topics that are compacted or have a retention, but have no subscription.
    Retained,
    /// The rule that a subscription's name starts with its role.
    SubscriptionAuthMode,
    /// Messages in a backlog that were published on Folio, or whose topic or subscription only Folio has.
    Unmatched,
}

impl Loss {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Compacted => "compacted",
            Self::Retained => "retained",
            Self::SubscriptionAuthMode => "subscription-auth-mode",
            Self::Unmatched => "unmatched",
        }
    }
}

#[derive(Debug, clap::Args)]
pub struct Migrate {
    #[command(flatten)]
    pub(super) connection: Connection,
    /// A namespace to migrate. Can be repeated. Defaults to all but Pulsar's own.
    #[arg(long = "namespace", value_name = "TENANT/NAMESPACE", value_parser = parse_namespace)]
    pub(super) namespaces: Vec<String>,
    /// A topic to leave out, with all its partitions. Can be repeated. Pass it in every run.
    #[arg(long = "exclude", value_name = "TENANT/NAMESPACE/TOPIC", value_parser = parse_name)]
    pub(super) excluded: Vec<TopicName>,
    /// Make the changes, instead of only printing them. Repeat it to carry over the latest positions.
    #[arg(long)]
    pub(super) apply: bool,
    /// Make this the last run: check that the clients have left Pulsar, and set the postponed policies.
    #[arg(long = "final", requires = "apply")]
    pub(super) is_final: bool,
    /// Report this loss as a warning instead of a difference. Can be repeated.
    #[arg(long = "accept", value_name = "LOSS", value_enum)]
    pub(super) accepted: Vec<Loss>,

    /// Folio's service URL. Defaults to the host in --to with Folio's port, and with TLS if --to has TLS.
    #[arg(long, value_name = "URL", help_heading = REPLICATOR)]
    pub(super) replicator_url: Option<String>,
    /// The URL of Folio's admin API. Defaults to --to.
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

pub(in crate::cli) fn parse_namespace(text: &str) -> Result<String, String> {
    validate_namespace(text).map_err(|refusal| refusal.message)?;
    Ok(text.to_owned())
}
