//! `folio backup`: copies a running server's store to a local directory.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::{Arg, ArgAction, ArgMatches, Command, ValueHint, value_parser};
use folio_broker::ledger::storage::backup::{Pace, Progress, back_up_at, kept_name};
use folio_broker::{BackupError, BackupReport};
use hyper::StatusCode;

use super::call::Failure;
use super::escape::Escaped;
use super::http::Client;
use super::parser::{argument, collect};
use super::profile::{OPTIONS, Profile};

const ROUTE: &str = "/admin/v2/backup";
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

const HELP: &str = "\
DIR/data is always the last complete backup. `folio restore DIR` verifies or restores it.
A repetition copies only what has changed, and continues an interrupted backup. The credentials must be a superuser's.
The variables FOLIO_TOKEN and PULSAR_CLIENT_CONF apply as they do to `folio admin`.

Exit codes:
  0  the backup is complete, verified and synced
  1  the backup started, and then failed; DIR still has the earlier one
  2  the backup could not start";

/// Returns the description of `folio backup`.
pub fn command() -> Command {
    let directory = Arg::new("directory")
        .value_name("DIR")
        .value_hint(ValueHint::DirPath)
        .value_parser(value_parser!(PathBuf))
        .required(true)
        .help("A directory on this machine that is new, empty, or an earlier backup of the same server");
    let unthrottled = Arg::new("unthrottled")
        .long("unthrottled")
        .action(ArgAction::SetTrue)
        .help("Copy as fast as possible, even if that delays publishing");

    Command::new("backup")
        .about("Back up a running server to a directory")
        .after_help(HELP)
        .arg(directory)
        .arg(unthrottled)
        .args(OPTIONS.iter().map(argument))
        .mut_arg("admin-url", |url| url.long("url").visible_alias("admin-url"))
}

/// Runs `folio backup` with the arguments that [`command`] has parsed.
pub fn run(arguments: &ArgMatches) -> ExitCode {
    let directory: &PathBuf = arguments.get_one("directory").expect("the directory is required");

    let mut printed_at: Option<Instant> = None;
    let result = copy(directory, arguments, &mut |progress| {
        if matches!(progress, Progress::Verifying)
            || printed_at.is_none_or(|at| at.elapsed() >= PROGRESS_INTERVAL)
        {
            printed_at = Some(Instant::now());
            let _written = writeln!(io::stderr(), "{}", describe(progress));
        }
    });

    match result {
        Ok(report) => {
            // The exit code describes the backup, even if this cannot be written.
            let _written = print_report(directory, report);
            ExitCode::SUCCESS
        }
        Err(cause) => {
            let _written = writeln!(Escaped(io::stderr()), "folio: {cause}");
            ExitCode::from(if printed_at.is_some() { 1 } else { 2 })
        }
    }
}

fn print_report(directory: &Path, report: BackupReport) -> io::Result<()> {
    let mut out = Escaped(io::stdout());
    writeln!(
        out,
        "Backed up {} to {}, of which {} had to be copied.",
        size(report.total_bytes),
        directory.join("data").display(),
        size(report.copied_bytes),
    )?;

    if report.repaired_files > 0 {
        writeln!(
            out,
            "Replaced damaged files of the last backup: {}. Check its disk.",
            report.repaired_files
        )?;
    }
    if let Some(number) = report.kept_backup {
        writeln!(
            out,
            "Kept the last backup in {}, because it may have messages that the server lacks: it is newer than the \
             state that the server was restored to, or its metadata has changed. Delete it once you do not need it.",
            directory.join(kept_name(number)).display(),
        )?;
    }
    Ok(())
}

fn copy(
    directory: &Path,
    arguments: &ArgMatches,
    progress: &mut dyn FnMut(Progress),
) -> Result<BackupReport, String> {
    if directory.to_string_lossy().contains("://") {
        return Err("DIR must be a local directory, not a URL; name the server with --url".to_owned());
    }

    let client = Client::new(Profile::load(&collect(OPTIONS, arguments))?)?.reusing_connections();
    let mut exchange = |request: &[u8]| {
        let post = || client.send("POST", ROUTE, "text/plain", STANDARD.encode(request));
        let result = match post() {
            // The server may have closed the idle connection, and every request is safe to repeat.
            Err(Failure::Other(_)) => post(),
            answered => answered,
        };
        result
            .map(|response| Vec::from(response.body))
            .map_err(|failure| BackupError::Source(explain(failure)))
    };

    let pace = if arguments.get_flag("unthrottled") { Pace::Unthrottled } else { Pace::Throttled };
    back_up_at(pace, directory, &mut exchange, progress).map_err(|error| error.to_string())
}

fn explain(failure: Failure) -> String {
    match failure {
        Failure::Refused(StatusCode::NOT_FOUND | StatusCode::METHOD_NOT_ALLOWED, _) => {
            "the server has no route for backups: it is not Folio, or is an earlier release".to_owned()
        }
        Failure::Refused(StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN, reason) => {
            format!("a backup needs the credentials of a superuser: {reason}")
        }
        Failure::Refused(_, cause) | Failure::Other(cause) => cause,
        other => other.to_string(),
    }
}

fn describe(progress: Progress) -> String {
    match progress {
        Progress::Metadata { values } => format!("Copying the metadata: {values} values"),
        Progress::Reusing { done_files, total_files } => {
            format!("Checking the last backup: {done_files} of {total_files} files")
        }
        Progress::Log { done_bytes, total_bytes } => {
            format!("Copying the log: {} of {}", size(done_bytes), size(total_bytes))
        }
        Progress::Verifying => "Verifying the copy".to_owned(),
    }
}

fn size(bytes: u64) -> String {
    if bytes < 10 << 20 { format!("{} KiB", bytes.div_ceil(1 << 10)) } else { format!("{} MiB", bytes >> 20) }
}
