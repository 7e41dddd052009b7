//! The command lines of the binary under test, which `FOLIO_BIN` can replace.

use std::fs::File;
use std::path::Path;
use std::process::Command;

use crate::process::Process;

/// Returns a command that runs `folio SUBCOMMAND`.
pub(super) fn folio(subcommand: &str) -> Command {
    let binary = std::env::var_os("FOLIO_BIN").unwrap_or_else(|| env!("CARGO_BIN_EXE_folio").into());
    let mut command = Command::new(binary);
    command.arg(subcommand);
    command
}

/// Serves `data`, or else a cluster, on free ports, and appends to the file `log`. Returns `None` if it exits.
pub(super) fn serve(data: Option<&Path>, settings: &[String], log: &Path) -> Option<Process> {
    let mut command = folio("serve");
    command.args(["--listen", "127.0.0.1:0", "--http", "127.0.0.1:0"]);
    command.args(data.iter().flat_map(|data| ["--data".as_ref(), data.as_os_str()]));
    command.args(settings.iter().flat_map(|setting| ["--set", setting]));

    let log = File::options().create(true).append(true).open(log).unwrap();
    Process::serve(&mut command, log)
}
