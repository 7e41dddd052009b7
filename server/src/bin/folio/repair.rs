//! `folio repair` and `folio release`.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::Args;
use folio::{Server, ServerBuilder, repair_directory};
use folio_ledger::{RepairReport, release_rescued};

use crate::output::{Failure, print, tell};
use crate::owner::check_owner;
use crate::pause::Pause;
use crate::sources::Sources;

const HELP: &str = "\
Missing or outdated metadata is rebuilt from the log. Entries whose subscriptions may be lost are kept until they
are consumed, or released with `folio release`. Topics whose policies may be lost keep all their entries until
they are released.

For a cluster whose etcd has been restored or lost, or has damaged settings, stop all brokers and pass
s3://BUCKET/PREFIX with --etcd. It is repaired in place, with the settings and variables of `folio serve`. See
docs/server/recovery.md.

Exit codes:
  0  the new store is complete, and nothing was lost
  1  the new store is complete; the output lists what was lost
  2  no usable store was written";

/// The minimum time between two lines of progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// What to do if topics of a data directory are held.
const HELD_ADVICE: &str = "\
The topics that keep even consumed entries may have lost their retention, TTL or other policies. Serve the
repaired store and set the policies again before clients connect. Then stop the server, and run
`folio release` on the store. Until then, these topics delete and expire nothing.";

/// What to do if topics of a cluster are held.
const CLUSTER_ADVICE: &str = "\
They delete and expire nothing, because their policies and subscriptions may have lost changes. Start the brokers,
and check those before clients connect: create missing subscriptions at the earliest position, and upload missing
schemas in their order. Then run `folio release` with the same options and --all.";

/// Returns `true` if `path` looks like `s3://bucket`, which would otherwise name a folder `s3:`.
pub(crate) fn is_url(path: &Path) -> bool {
    let Some((scheme, _)) = path.to_str().and_then(|text| text.split_once("://")) else { return false };

    // A single letter is a Windows drive.
    scheme.len() > 1 && scheme.bytes().all(|byte| byte.is_ascii_alphanumeric())
}

/// Fails if `path` is a URL.
pub(crate) fn check_local(path: &Path) -> Result<(), Failure> {
    if is_url(path) {
        return Err(Failure::begin(
            "this command works only on a local data directory, not on a URL; for a cluster's bucket, see \
             docs/server/recovery.md",
        ));
    }
    Ok(())
}

/// Prints warnings. A cluster's stores retry during an outage, and only their warnings say why nothing progresses.
pub(crate) fn log_warnings() {
    tracing_subscriber::fmt()
        .with_writer(crate::output::log_writer)
        .with_max_level(tracing::Level::WARN)
        .init();
}

/// Returns the settings of the cluster that `store` names, or `None` if it is a directory.
fn cluster_settings(store: &Path, sources: &Sources) -> Result<Option<ServerBuilder>, Failure> {
    if is_url(store) {
        log_warnings();
        return sources.apply(Server::builder(), store.to_str(), false).map(Some).map_err(Failure::begin);
    }

    if sources.is_empty() {
        check_owner(store)?;
        return Ok(None);
    }
    Err(Failure::begin(
        "--etcd, --config and --set apply only to a cluster, which is named as s3://BUCKET/PREFIX",
    ))
}

#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub(crate) struct Repair {
    /// The damaged store, which must not be open and is not changed, or a cluster's `s3://BUCKET/PREFIX`.
    dir: PathBuf,
    /// A new or empty directory for the repaired store. Required unless it is a cluster.
    #[arg(long, value_name = "NEW")]
    into: Option<PathBuf>,
    #[command(flatten)]
    sources: Sources,
    #[command(flatten)]
    pause: Pause,
    /// Do not print progress.
    #[arg(long, short)]
    quiet: bool,
}

impl Repair {
    /// Repairs the store and prints the report. Sets `is_lossless` first, because printing can fail.
    pub(crate) fn run(&self, is_lossless: &mut bool) -> Result<(), Failure> {
        let mut progress = progress_printer("repairing", self.quiet);
        let resumes_replication = self.pause.resume_replication;

        match (cluster_settings(&self.dir, &self.sources)?, &self.into) {
            (None, Some(into)) => {
                check_local(into)?;
                let report = repair_directory(&self.dir, into, resumes_replication, &mut progress)
                    .map_err(Failure::begin)?;
                *is_lossless = report.is_lossless();
                print_for_directory(&report, into)?;
                self.pause.print_notice()
            }
            (Some(cluster), None) => {
                let cluster = cluster.resume_replication(resumes_replication);
                let report = cluster.repair_cluster(progress).map_err(Failure::begin)?;
                *is_lossless = report.is_lossless();
                print_for_cluster(&report)
            }
            (None, None) => Err(Failure::begin("pass --into NEW, a directory for the repaired store")),
            (Some(_), Some(_)) => Err(Failure::begin("a cluster is repaired in place; omit --into")),
        }
    }
}

/// Returns a callback that prints the first percentage, 100%, and one increase per [`PROGRESS_INTERVAL`].
pub(crate) fn progress_printer(activity: &'static str, is_quiet: bool) -> impl FnMut(u64) {
    let mut last_printed: Option<(Instant, u64)> = None;

    move |percent| {
        let is_due =
            last_printed.is_none_or(|(at, printed)| printed < percent && at.elapsed() >= PROGRESS_INTERVAL);
        if !is_quiet && (is_due || percent == 100) {
            tell(format_args!("{activity}: {percent}%"));
            last_printed = Some((Instant::now(), percent));
        }
    }
}

fn print_for_directory(report: &RepairReport, into: &Path) -> Result<(), Failure> {
    print(&format_args!("{report}\nthe repaired store is in {}", into.display()))?;

    if report.held.is_empty() { Ok(()) } else { print(&HELD_ADVICE) }
}

fn print_for_cluster(report: &RepairReport) -> Result<(), Failure> {
    for (name, range) in &report.lost_entries {
        print(&format_args!("LOST: entries {} to {} of {name:?}", range.start(), range.end()))?;
    }
    for loss in &report.other_losses {
        print(&format_args!("LOST: {loss}"))?;
    }
    for name in &report.rebuilt {
        print(&format_args!("created: {name:?}, without subscriptions"))?;
    }

    let losses = if report.lost_entries.is_empty() {
        "no entry of a topic is known to be lost"
    } else {
        "others are lost"
    };
    print(&format_args!("recovered {} entries of open and unknown ledgers; {losses}", report.entries))?;

    match report.held.len() {
        0 => Ok(()),
        count => print(&format_args!("topics that are held: {count}\n{CLUSTER_ADVICE}")),
    }
}

#[derive(Debug, Args)]
pub(crate) struct Release {
    /// The repaired store, which must not be open, or a cluster's `s3://BUCKET/PREFIX`.
    dir: PathBuf,
    /// The topics or managed ledgers to release.
    #[arg(required_unless_present = "all", value_name = "TOPIC")]
    names: Vec<String>,
    /// Release all of them.
    #[arg(long, conflicts_with = "names")]
    all: bool,
    #[command(flatten)]
    sources: Sources,
}

/// Returns `true` if `wanted` is the name `stored`, or a longer form of that topic name.
fn is_named(stored: &str, wanted: &str) -> bool {
    let short = wanted.strip_prefix("persistent://").unwrap_or(wanted);
    [wanted, short].contains(&stored) || short.strip_prefix("public/default/") == Some(stored)
}

impl Release {
    pub(crate) fn run(&self) -> Result<(), Failure> {
        let select = |name: &str| self.all || self.names.iter().any(|wanted| is_named(name, wanted));
        let released = match cluster_settings(&self.dir, &self.sources)? {
            Some(cluster) => cluster.release_in_cluster(select).map_err(Failure::begin)?,
            None => release_rescued(&self.dir, select).map_err(Failure::begin)?,
        };

        for name in &released {
            print(&format_args!("released {name:?}"))?;
        }

        // A name that matched nothing may be mistyped, which would leave the intended topic held.
        let unmatched: Vec<_> = self
            .names
            .iter()
            .filter(|wanted| !released.iter().any(|name| is_named(name, wanted)))
            .map(|name| format!("{name:?}"))
            .collect();
        if !unmatched.is_empty() {
            return Err(Failure::Wrong(format!("no rescued entries are held for {}", unmatched.join(", "))));
        }

        if released.is_empty() { print(&"no rescued entries are held") } else { Ok(()) }
    }
}
