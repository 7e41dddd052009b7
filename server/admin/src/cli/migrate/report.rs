//! Prints changes and findings to standard output, and progress to standard error.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fmt::Display;
use std::io::{self, Write};
use std::time::Duration;

use super::api::{Error, Result};
use crate::cli::Escaped;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct Report(RefCell<State>);

#[derive(Default)]
struct State {
    stage: String,
    topics: usize,
    finished_topics: usize,
    compared: u64,
    examined: u64,
    acknowledged: u64,
    changes: u64,
    /// The printed warnings. A step that is repeated within a run does not print them again.
    warnings: BTreeSet<String>,
    differences: u64,
    errors: u64,
    /// A failed write does not interrupt the changes, and is reported at the end.
    write_error: Option<io::Error>,
}

impl Report {
    fn print(&self, line: &str) {
        // A name must not be able to start a line of its own.
        if let Err(error) = writeln!(Escaped(io::stdout()), "{}", line.replace('\n', "\\n")) {
            self.0.borrow_mut().write_error = Some(error);
        }
    }

    pub(super) fn line(&self, label: &str, subject: impl Display, text: impl Display) {
        self.print(&format!("{label:<8} {subject}: {text}"));
    }

    pub(super) fn change(&self, side: &str, subject: impl Display, text: impl Display) {
        self.0.borrow_mut().changes += 1;
        self.line(side, subject, text);
    }

    /// Reports something that is not migrated, or behaves differently on Folio.
    pub(super) fn warn(&self, subject: impl Display, text: impl Display) {
        let is_new = self.0.borrow_mut().warnings.insert(format!("{subject}: {text}"));
        if is_new {
            self.line("warning", subject, text);
        }
    }

    /// Reports something that should be equal on both sides, and is not.
    pub(super) fn differ(&self, subject: impl Display, text: impl Display) {
        self.0.borrow_mut().differences += 1;
        self.line("differs", subject, text);
    }

    pub(super) fn fail(&self, subject: impl Display, error: impl Display) {
        self.0.borrow_mut().errors += 1;
        self.line("error", subject, error);
    }

    /// Returns the number of differences and errors so far.
    pub(super) fn problems(&self) -> u64 {
        let state = self.0.borrow();
        state.differences + state.errors
    }

    pub(super) fn begin_stage(&self, text: String, topics: usize) {
        let mut state = self.0.borrow_mut();
        state.stage = text;
        state.topics = topics;
        state.finished_topics = 0;
    }

    /// Begins a stage that does not work topic by topic.
    pub(super) fn begin_step(&self, text: impl Into<String>) {
        self.begin_stage(text.into(), 0);
    }

    pub(super) fn count_topic(&self) {
        self.0.borrow_mut().finished_topics += 1;
    }

    pub(super) fn count_compared(&self, entries: u64) {
        self.0.borrow_mut().compared += entries;
    }

    pub(super) fn count_examined(&self) {
        self.0.borrow_mut().examined += 1;
    }

    pub(super) fn count_acknowledged(&self, entries: u64) {
        self.0.borrow_mut().acknowledged += entries;
    }

    /// Prints the progress at intervals. Never completes.
    pub(super) async fn show_progress(&self) {
        loop {
            tokio::time::sleep(PROGRESS_INTERVAL).await;
            let State { stage, topics, finished_topics, compared, examined, .. } = &*self.0.borrow();
            let topics =
                if *topics > 0 { format!("{finished_topics} of {topics} done; ") } else { String::new() };
            let _written = writeln!(
                Escaped(io::stderr()),
                "  {stage}: {topics}{compared} copies compared; {examined} other entries examined"
            );
        }
    }

    /// Prints the totals. Returns `true` if there was no difference and no error.
    pub(super) fn finish(&self, is_applied: bool, is_final: bool) -> Result<bool> {
        let State { compared, acknowledged, changes, differences, errors, .. } = *self.0.borrow();
        let warnings = self.0.borrow().warnings.len();
        let is_good = differences + errors == 0;

        self.print("");
        self.print(&format!(
            "Changes: {changes}. Warnings: {warnings}. Differences: {differences}. Errors: {errors}."
        ));
        if is_applied {
            self.print(&format!(
                "Copies compared: {compared}. Acknowledgements carried over: {acknowledged}."
            ));
        }
        self.print(match (is_applied, is_good) {
            (false, true) => "Nothing was changed. Repeat the command with --apply to make these changes.",
            (false, false) => "Nothing was changed. This plan cannot be applied in full.",
            (true, true) if warnings == 0 => "Pulsar and Folio agree.",
            (true, true) => "Pulsar and Folio agree, except for the warnings.",
            (true, false) => {
                "The migration is incomplete: see the lines that start with `differs` or `error`."
            }
        });
        if is_good && is_final {
            self.print("The clients may move to Folio.");
        } else if is_good && is_applied {
            self.print("Before the clients move, stop them and repeat the command with --apply --final.");
        }

        match self.0.borrow_mut().write_error.take_if(|error| error.kind() != io::ErrorKind::BrokenPipe) {
            Some(error) => Err(Error::new(format!("cannot write to standard output: {error}"))),
            None => Ok(is_good),
        }
    }
}
