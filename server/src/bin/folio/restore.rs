//! `folio restore`: verifies a backup, and makes a data directory of it.

use std::path::PathBuf;

use clap::Args;
use folio_ledger::unstable::{RestoreError, StoredBackup};

use crate::output::{Failure, print};
use crate::owner::check_owner;
use crate::pause::Pause;
use crate::repair::{check_local, progress_printer};

const HELP: &str = "\
Stored messages keep their IDs, and later ones get IDs that were never used. Run this as the server's user. If it is
interrupted, run it again.

Exit codes:
  0  the backup is intact; with --data, the copy is verified and synced
  1  the backup is damaged, or could not be copied
  2  the command could not start";

const NO_EXTENT: &str = "\
It is a copy of a store, or a backup by an earlier release, and does not record the end of its log. If it has lost its
last writes, that may not show.";

#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub(crate) struct Restore {
    /// The directory of a backup, a backup that was kept in it, or a copy of a stopped store. It is not changed.
    backup: PathBuf,
    #[command(flatten)]
    action: Action,
    #[command(flatten)]
    pause: Pause,
    /// Do not print progress.
    #[arg(long, short)]
    quiet: bool,
}

#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
struct Action {
    /// The data directory to create, for `folio serve --data`. It must be new or empty.
    #[arg(long, value_name = "DIR", visible_alias = "into")]
    data: Option<PathBuf>,
    /// Check that the backup can be restored, and write nothing.
    #[arg(long)]
    verify_only: bool,
}

impl Restore {
    pub(crate) fn run(&self) -> Result<(), Failure> {
        check_local(&self.backup)?;
        check_owner(&self.backup)?;
        let backup = StoredBackup::open(&self.backup)?.replaces_original(self.pause.resume_replication);
        let source = backup.path().display();

        let cut = if let Some(data) = &self.action.data {
            check_local(data)?;
            let cut = backup.restore(data, &mut progress_printer("restoring", self.quiet))?;
            print(&format_args!("Restored {source} to {}.", data.display()))?;
            self.pause.print_notice()?;
            cut
        } else {
            let cut = backup.verify(&mut progress_printer("verifying", self.quiet))?;
            print(&format_args!("{source} can be restored."))?;
            cut
        };

        if let Some(cut) = cut {
            print(&format_args!(
                "WARNING: its log ends within a write, in {} at offset {}. Unless the server was writing at the time of \
                 the copy or of a crash, the copy is incomplete, and lacks all later messages.",
                cut.file, cut.offset
            ))?;
        }
        if backup.has_extent() { Ok(()) } else { print(&NO_EXTENT) }
    }
}

impl From<RestoreError> for Failure {
    fn from(error: RestoreError) -> Self {
        match error {
            RestoreError::Refused(reason) => Self::Begin(reason),
            other => Self::Wrong(other.to_string()),
        }
    }
}
