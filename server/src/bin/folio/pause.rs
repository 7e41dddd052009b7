//! The option and the notice of the commands that make a copy of a store.

use clap::Args;

use crate::output::{Failure, print};

const NOTICE: &str = "\
If the store has remote clusters, a server starts on it with replication paused. Once the original has stopped for
good, run `folio admin brokers resume-replication`.";

#[derive(Debug, Args)]
pub(crate) struct Pause {
    /// Let the copy replicate to remote clusters at once. Pass this only if the original has stopped for good.
    #[arg(long)]
    pub(crate) resume_replication: bool,
}

impl Pause {
    /// Prints how to resume replication, unless the option has done that.
    pub(crate) fn print_notice(&self) -> Result<(), Failure> {
        if self.resume_replication { Ok(()) } else { print(&NOTICE) }
    }
}
