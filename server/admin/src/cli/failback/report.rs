//! Prints changes and findings to standard output, and progress to standard error.

use std::cell::RefCell;
use std::convert::Infallible;
use std::fmt::Display;
use std::io::{self, Write};
use std::time::Duration;

use crate::cli::Escaped;
use crate::cli::migrate::api::{Error, Result};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct Report(RefCell<State>);

#[derive(Default)]
struct State {
    stage: String,
    topics: usize,
    finished_topics: usize,
    backlog_entries: u64,
    changes: u64,
    warnings: u64,
    hazards: u64,
    errors: u64,
    /// A failed write does not interrupt the changes, and is reported at the end.
    write_error: Option<io::Error>,
}

/// Writes one line. A name in it can neither control the terminal nor start a line of its own.
fn write_line(output: impl Write, line: &str) -> io::Result<()> {
    writeln!(Escaped(output), "{}", line.replace('\n', "\\n"))
}

impl Report {
    pub(super) fn print(&self, line: &str) {
        if let Err(error) = write_line(io::stdout(), line) {
            self.0.borrow_mut().write_error = Some(error);
        }
    }

    fn line(&self, label: &str, subject: impl Display, text: impl Display) {
        self.print(&format!("{label:<8} {subject}: {text}"));
    }

    pub(super) fn change(&self, side: &str, subject: impl Display, text: impl Display) {
        self.0.borrow_mut().changes += 1;
        self.line(side, subject, text);
    }

    pub(super) fn warn(&self, subject: impl Display, text: impl Display) {
        self.0.borrow_mut().warnings += 1;
        self.line("warning", subject, text);
    }

    /// Reports something that makes moving the clients unsafe.
    pub(super) fn hazard(&self, subject: impl Display, text: impl Display) {
        self.0.borrow_mut().hazards += 1;
        self.line("unsafe", subject, text);
    }

    pub(super) fn fail(&self, subject: impl Display, error: impl Display) {
        self.0.borrow_mut().errors += 1;
        self.line("error", subject, error);
    }

    /// Returns `true` if there has been no hazard and no error.
    pub(super) fn is_good(&self) -> bool {
        let state = self.0.borrow();
        state.hazards + state.errors == 0
    }

    pub(super) fn begin_stage(&self, text: &str, topics: usize) {
        let mut state = self.0.borrow_mut();
        text.clone_into(&mut state.stage);
        state.topics = topics;
        state.finished_topics = 0;
    }

    pub(super) fn count_topic(&self) {
        self.0.borrow_mut().finished_topics += 1;
    }

    pub(super) fn count_backlog(&self, entries: u64) {
        self.0.borrow_mut().backlog_entries += entries;
    }

    pub(super) async fn show_progress(&self) -> Infallible {
        loop {
            tokio::time::sleep(PROGRESS_INTERVAL).await;
            let State { stage, topics, finished_topics, backlog_entries, .. } = &*self.0.borrow();
            let line = match topics {
                _ if stage.is_empty() => continue,
                0 => format!("  {stage}"),
                _ => format!(
                    "  {stage}: {finished_topics} of {topics} topics; {backlog_entries} backlog entries read"
                ),
            };
            let _written = write_line(io::stderr(), &line);
        }
    }

    /// Prints the totals and the `verdict`, and returns [`is_good`](Self::is_good).
    pub(super) fn finish(&self, verdict: &str) -> Result<bool> {
        let State { changes, warnings, hazards, errors, .. } = *self.0.borrow();
        if changes + warnings + hazards + errors > 0 {
            self.print("");
        }
        self.print(&format!(
            "Changes: {changes}. Warnings: {warnings}. Unsafe: {hazards}. Errors: {errors}."
        ));
        self.print(verdict);

        let write_error = self.0.borrow_mut().write_error.take();
        match write_error.filter(|error| error.kind() != io::ErrorKind::BrokenPipe) {
            Some(error) => Err(Error::new(format!("cannot write to standard output: {error}"))),
            None => Ok(self.is_good()),
        }
    }
}
