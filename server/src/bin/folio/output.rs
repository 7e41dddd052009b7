//! Terminal output, progress reporting and exit codes.

use std::fmt;
use std::io::{self, IsTerminal, Write};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use folio::cli::Escaped;
use folio_perf::{Progress, RunError};
use folio_service::security::tls::explain_certificate_error;

/// An error that ends the command.
#[derive(Debug)]
pub(crate) enum Failure {
    /// The command could not be carried out (exit code 2).
    Begin(String),
    /// The command started and then failed, or had no rescued entries to release (exit code 1).
    Wrong(String),
    /// Writing to standard output failed.
    Output(io::Error),
}

impl Failure {
    pub(crate) fn begin(error: impl fmt::Display) -> Self {
        Self::Begin(error.to_string())
    }

    /// Prints the error and returns the exit code.
    ///
    /// A broken pipe is not reported: the exit code is then 0 if the command's checks passed (`good`),
    /// and 1 otherwise.
    pub(crate) fn exit(self, good: bool) -> ExitCode {
        let (code, why) = match self {
            Self::Output(error) if error.kind() == io::ErrorKind::BrokenPipe => {
                return ExitCode::from(u8::from(!good));
            }
            Self::Output(error) => (2, format!("cannot write to standard output: {error}")),
            Self::Begin(why) => (2, why),
            Self::Wrong(why) => (1, why),
        };
        tell(format_args!("folio: {}", explain_certificate_error(&why)));
        ExitCode::from(code)
    }
}

impl From<RunError> for Failure {
    fn from(error: RunError) -> Self {
        match error {
            RunError::Wrong(why) => Self::Wrong(why),
            other => Self::begin(other),
        }
    }
}

impl From<folio_perf::ScenarioError> for Failure {
    fn from(error: folio_perf::ScenarioError) -> Self {
        let is_strange = matches!(error, folio_perf::ScenarioError::Missing { near: None, .. });
        let help = if is_strange { "; run `folio perf list` to see the built-in scenarios" } else { "" };
        Self::begin(format_args!("{error}{help}"))
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::Output(error)
    }
}

/// Prints a line to standard output. Unlike `println!`, returns an error if the write fails.
pub(crate) fn print(what: &dyn fmt::Display) -> Result<(), Failure> {
    let mut out = Escaped(io::stdout().lock());
    writeln!(out, "{what}")?;
    Ok(out.flush()?)
}

/// Prints a line to standard error, ignoring write errors.
pub(crate) fn tell(what: fmt::Arguments<'_>) {
    let _told = writeln!(Escaped(io::stderr()), "{what}");
}

/// Returns the writer of one log event. An error in an event can quote a client's text.
pub(crate) fn log_writer() -> impl Write {
    Escaped(io::stderr().lock())
}

/// Intervals between progress updates: `LINES` for redirected output, `OVER` for a terminal.
const LINES: Duration = Duration::from_secs(5);
const OVER: Duration = Duration::from_millis(500);

/// Width of the progress bar, in characters.
const BAR: u32 = 16;

/// Prints progress to standard error, as a progress bar on a terminal and as periodic lines otherwise.
#[derive(Debug)]
pub(crate) struct Teller {
    is_quiet: bool,
    is_terminal: bool,
    told_at: Instant,
    told: Progress,
}

impl Teller {
    pub(crate) fn new(is_quiet: bool) -> Self {
        let is_terminal = io::stderr().is_terminal();
        Self { is_quiet, is_terminal, told_at: Instant::now(), told: Progress::default() }
    }

    pub(crate) fn hear(&mut self, progress: &Progress) {
        let every = if self.is_terminal { OVER } else { LINES };
        if self.is_quiet || self.told_at.elapsed() < every {
            return;
        }
        let line = progress.since(&self.told);
        (self.told_at, self.told) = (Instant::now(), *progress);
        if !self.is_terminal {
            return tell(format_args!("  {line}"));
        }
        let is_done = |part: &u32| f64::from(*part) <= progress.done * f64::from(BAR);
        let bar: String = (1..=BAR).map(|part| if is_done(&part) { '━' } else { '─' }).collect();
        let _told = write!(io::stderr(), "\r\x1b[K{bar} {line}");
    }
}

impl Drop for Teller {
    /// Erases the progress bar.
    fn drop(&mut self) {
        if self.is_terminal && !self.is_quiet {
            let _told = write!(io::stderr(), "\r\x1b[K");
        }
    }
}
