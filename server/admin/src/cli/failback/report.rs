//! Prints changes and findings to standard output, and progress to standard error.

use std::cell::RefCell;
use std::convert::Infallible;
use std::fmt::Display;

use crate::cli::migrate::api::{Error, Result};
use crate::cli::migrate::output::{Output, PROGRESS_INTERVAL, print_progress};

#[derive(Default)]
pub(super) struct Report {
    state: RefCell<State>,
    output: Output,
}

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
}

impl Report {
    pub(super) fn print(&self, line: &str) {
        self.output.print(line);
    }

    pub(super) fn change(&self, side: &str, subject: impl Display, text: impl Display) {
        self.state.borrow_mut().changes += 1;
        self.output.line(side, subject, text);
    }

    pub(super) fn warn(&self, subject: impl Display, text: impl Display) {
        self.state.borrow_mut().warnings += 1;
        self.output.line("warning", subject, text);
    }

    /// Reports something that makes moving the clients unsafe.
    pub(super) fn hazard(&self, subject: impl Display, text: impl Display) {
        self.state.borrow_mut().hazards += 1;
        self.output.line("unsafe", subject, text);
    }

    pub(super) fn fail(&self, subject: impl Display, error: impl Display) {
        self.state.borrow_mut().errors += 1;
        self.output.line("error", subject, error);
    }

    /// Returns `true` if there has been no hazard and no error.
    pub(super) fn is_good(&self) -> bool {
        let state = self.state.borrow();
        state.hazards + state.errors == 0
    }

    pub(super) fn begin_stage(&self, text: &str, topics: usize) {
        let mut state = self.state.borrow_mut();
        text.clone_into(&mut state.stage);
        state.topics = topics;
        state.finished_topics = 0;
    }

    pub(super) fn finish_topic(&self, topic: impl Display, error: Option<&Error>) {
        self.state.borrow_mut().finished_topics += 1;
        if let Some(error) = error {
            self.fail(topic, error);
        }
    }

    pub(super) fn count_backlog(&self, entries: u64) {
        self.state.borrow_mut().backlog_entries += entries;
    }

    pub(super) async fn show_progress(&self) -> Infallible {
        loop {
            tokio::time::sleep(PROGRESS_INTERVAL).await;
            let State { stage, topics, finished_topics, backlog_entries, .. } = &*self.state.borrow();
            let line = match topics {
                _ if stage.is_empty() => continue,
                0 => format!("  {stage}"),
                _ => format!(
                    "  {stage}: {finished_topics} of {topics} topics; {backlog_entries} backlog entries read"
                ),
            };
            print_progress(&line);
        }
    }

    /// Prints the totals and the `verdict`, and returns [`is_good`](Self::is_good).
    pub(super) fn finish(&self, verdict: &str) -> Result<bool> {
        let State { changes, warnings, hazards, errors, .. } = *self.state.borrow();
        if changes + warnings + hazards + errors > 0 {
            self.print("");
        }
        self.print(&format!(
            "Changes: {changes}. Warnings: {warnings}. Unsafe: {hazards}. Errors: {errors}."
        ));
        self.print(verdict);

        self.output.finish().map(|()| self.is_good())
    }
}
