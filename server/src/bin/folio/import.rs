//! `folio import`.

use std::path::PathBuf;

use clap::Args;
use folio::{Error, ImportReport, Server};

use crate::output::{Failure, print};
use crate::owner::check_owner;
use crate::pause::Pause;
use crate::repair::{is_url, log_warnings, progress_printer};
use crate::sources::Sources;

const HELP: &str = "\
The cluster is named with the options, settings and variables of `folio serve`. It must not exist yet, or must never
have stored anything. No broker can start until the import is complete. See docs/server/import.md.

Exit codes:
  0  the import is complete
  1  the import was interrupted; run the same command to resume it
  2  the import was refused";

const ADVICE: &str = "\
Start the brokers with the server's `clusterName` and other settings, and do not start that server again.";

#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub(crate) struct Import {
    /// A data directory that is not open, or the directory of a backup. It is not changed.
    source: PathBuf,
    /// Where the cluster stores its messages, as `s3://BUCKET/PREFIX`. Needs --etcd.
    #[arg(long, value_name = "URL")]
    storage: Option<String>,
    #[command(flatten)]
    sources: Sources,
    #[command(flatten)]
    pause: Pause,
    /// Do not print progress.
    #[arg(long, short)]
    quiet: bool,
}

impl Import {
    pub(crate) fn run(&self) -> Result<(), Failure> {
        if is_url(&self.source) {
            return Err(Failure::begin(
                "the source must be a local directory; name the cluster with --storage",
            ));
        }
        check_owner(&self.source)?;

        log_warnings();
        let builder =
            self.sources.apply(Server::builder(), self.storage.as_deref(), false).map_err(Failure::begin)?;
        let builder = builder.resume_replication(self.pause.resume_replication);
        let report = match builder.import(&self.source, progress_printer("importing", self.quiet)) {
            Err(error @ Error::ImportInterrupted(_)) => return Err(Failure::Wrong(error.to_string())),
            result => result.map_err(Failure::begin)?,
        };

        let ImportReport { topics, entries, bytes, was_resumed, .. } = report;
        if was_resumed {
            print(&"resumed an interrupted import")?;
        }
        print(&format_args!(
            "imported {topics} topics and partitions, with {entries} entries ({bytes} bytes)"
        ))?;
        print(&ADVICE)?;
        self.pause.print_notice()
    }
}
