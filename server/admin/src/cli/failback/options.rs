//! The command line.

use std::path::PathBuf;

use crate::cli::migrate::connection::Connection;
use crate::cli::migrate::options::parse_namespace;

const PREPARE_EXIT_CODES: &str = "\
Exit codes:
  0  the plan can be applied; with --apply, new messages and positions reach Pulsar
  1  something was refused or has failed, or a subscription is held
  2  the command could not start";

const CHECK_EXIT_CODES: &str = "\
Exit codes:
  0  the clients may move from Folio to Pulsar
  1  moving them is unsafe, or a part of the check has failed
  2  the command could not start";

const REPLICATOR: &str = "How Folio reaches Pulsar";

/// The names of the options of [`Connection`] here, where `--from` and `--to` would suggest the wrong direction.
const RENAMED: [(&str, &str); 9] = [
    ("from-service-url", "pulsar-service-url"),
    ("from-token-file", "pulsar-token-file"),
    ("from-trust-file", "pulsar-trust-file"),
    ("from-config", "pulsar-config"),
    ("from", "pulsar"),
    ("to-token-file", "folio-token-file"),
    ("to-trust-file", "folio-trust-file"),
    ("to-config", "folio-config"),
    ("to", "folio"),
];

#[derive(Debug, clap::Args)]
pub struct Failback {
    #[command(subcommand)]
    pub(super) action: Action,
}

#[derive(Debug, clap::Subcommand)]
pub(super) enum Action {
    /// Make Folio replicate its new messages, and the positions of all subscriptions, to Pulsar.
    #[command(after_help = PREPARE_EXIT_CODES, mut_args = rename_option)]
    Prepare(Prepare),
    /// Check that the stopped clients can move from Folio to Pulsar. This changes nothing.
    #[command(after_help = CHECK_EXIT_CODES, mut_args = rename_option)]
    Check(Check),
}

#[derive(Debug, clap::Args)]
pub(super) struct Scope {
    #[command(flatten)]
    pub(super) connection: Connection,
    /// A namespace that both sides have. Can be repeated.
    #[arg(long = "namespace", value_name = "TENANT/NAMESPACE", required = true, value_parser = parse_namespace)]
    pub(super) namespaces: Vec<String>,
    /// How long to wait for replication that makes no progress.
    #[arg(long, value_name = "SECONDS", default_value_t = 60)]
    pub(super) wait: u32,
}

#[derive(Debug, clap::Args)]
pub(super) struct Prepare {
    #[command(flatten)]
    pub(super) scope: Scope,
    /// Make the changes, instead of only printing them. Repeat it to include new subscriptions.
    #[arg(long)]
    pub(super) apply: bool,
    /// End all holds, which lets Pulsar acknowledge messages that no consumer may have received.
    #[arg(long)]
    pub(super) release_holds: bool,
    /// The retention to set on Pulsar if the namespace retains nothing there, or 0 to set none.
    #[arg(long, value_name = "MINUTES", default_value_t = 24 * 60, value_parser = clap::value_parser!(i32).range(0..))]
    pub(super) retention_minutes: i32,

    /// Pulsar's service URL. Defaults to that of its own cluster, with TLS if --pulsar has TLS.
    #[arg(long, value_name = "URL", help_heading = REPLICATOR)]
    pub(super) replicator_url: Option<String>,
    /// The URL of Pulsar's admin API. Defaults to --pulsar.
    #[arg(long, value_name = "URL", help_heading = REPLICATOR)]
    pub(super) replicator_admin_url: Option<String>,
    /// A file with the token for Pulsar. Folio stores the token.
    #[arg(long, value_name = "FILE", help_heading = REPLICATOR)]
    pub(super) replicator_token_file: Option<PathBuf>,
    /// The path, on Folio's brokers, of a PEM file with the certificates to trust.
    #[arg(long, value_name = "PATH", help_heading = REPLICATOR)]
    pub(super) replicator_trust_path: Option<String>,
    /// Replace the URLs that Folio has for a cluster of Pulsar's name. This redirects all its namespaces.
    #[arg(long, requires = "replicator_url", requires = "replicator_admin_url", help_heading = REPLICATOR)]
    pub(super) update_cluster: bool,
}

#[derive(Debug, clap::Args)]
pub(super) struct Check {
    #[command(flatten)]
    pub(super) scope: Scope,
    /// Report this difference as a warning. Can be repeated.
    #[arg(long = "accept", value_name = "DIFFERENCE", value_enum)]
    pub(super) accepted: Vec<Difference>,
}

/// A difference that may be intended, or that an application may tolerate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Difference {
    /// The values of a compacted topic cannot be compared, because its log on Folio is trimmed.
    Compacted,
    /// Pulsar's position is behind and does not advance, so consumers receive messages again.
    Repeats,
    /// Pulsar lacks retained messages of a topic that is compacted or has no subscription.
    Retained,
    /// A backlog has messages whose producers disabled replication, or copies from a third cluster.
    Withheld,
}

impl Difference {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Compacted => "compacted",
            Self::Repeats => "repeats",
            Self::Retained => "retained",
            Self::Withheld => "withheld",
        }
    }
}

fn rename_option(option: clap::Arg) -> clap::Arg {
    match RENAMED.iter().find(|(old, _)| option.get_long() == Some(old)) {
        Some((_, new)) => option.long(new),
        None if option.get_id() == "timeout" => option.help("How long to wait for a response"),
        None => option,
    }
}

/// Replaces the names of the options in an error of [`Connection`].
pub(super) fn rename_flags(error: &str) -> String {
    RENAMED
        .iter()
        .fold(error.to_owned(), |text, (old, new)| text.replace(&format!("--{old}"), &format!("--{new}")))
}
