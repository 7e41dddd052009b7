//! Prints changes and findings to standard output, and progress to standard error.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fmt::Display;

use super::api::{Error, Result};
use super::output::{Output, PROGRESS_INTERVAL, print_progress};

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
    compared: u64,
    examined: u64,
    acknowledged: u64,
    changes: u64,
    /// The printed warnings. A step that is repeated within a run does not print them again.
    warnings: BTreeSet<String>,
    differences: u64,
    errors: u64,
}

impl Report {
    pub(super) fn line(&self, label: &str, subject: impl Display, text: impl Display) {
        self.output.line(label, subject, text);
    }

    pub(super) fn change(&self, side: &str, subject: impl Display, text: impl Display) {
        self.state.borrow_mut().changes += 1;
        self.line(side, subject, text);
    }

    /// Reports something that is not migrated, or behaves differently on Folio.
    pub(super) fn warn(&self, subject: impl Display, text: impl Display) {
        let is_new = self.state.borrow_mut().warnings.insert(format!("{subject}: {text}"));
        if is_new {
            self.line("warning", subject, text);
        }
    }

    /// Reports something that should be equal on both sides, and is not.
    pub(super) fn differ(&self, subject: impl Display, text: impl Display) {
        self.state.borrow_mut().differences += 1;
        self.line("differs", subject, text);
    }

    pub(super) fn fail(&self, subject: impl Display, error: impl Display) {
        self.state.borrow_mut().errors += 1;
        self.line("error", subject, error);
    }

    /// Returns the number of differences and errors so far.
    pub(super) fn problems(&self) -> u64 {
        let state = self.state.borrow();
        state.differences + state.errors
    }

    pub(super) fn begin_stage(&self, text: String, topics: usize) {
        let mut state = self.state.borrow_mut();
        state.stage = text;
        state.topics = topics;
        state.finished_topics = 0;
    }

    /// Begins a stage that does not work topic by topic.
    pub(super) fn begin_step(&self, text: impl Into<String>) {
        self.begin_stage(text.into(), 0);
    }

    pub(super) fn finish_topic(&self, topic: impl Display, error: Option<&Error>) {
        self.state.borrow_mut().finished_topics += 1;
        if let Some(error) = error {
            self.fail(topic, error);
        }
    }

    pub(super) fn count_compared(&self, entries: u64) {
        self.state.borrow_mut().compared += entries;
    }

    pub(super) fn count_examined(&self) {
        self.state.borrow_mut().examined += 1;
    }

    pub(super) fn count_acknowledged(&self, entries: u64) {
        self.state.borrow_mut().acknowledged += entries;
    }

    /// Prints the progress at intervals. Never completes.
    pub(super) async fn show_progress(&self) {
        loop {
            tokio::time::sleep(PROGRESS_INTERVAL).await;
            let State { stage, topics, finished_topics, compared, examined, .. } = &*self.state.borrow();
            let topics =
                if *topics > 0 { format!("{finished_topics} of {topics} done; ") } else { String::new() };
            print_progress(&format!(
                "  {stage}: {topics}{compared} copies compared; {examined} other entries examined"
            ));
        }
    }

    /// Prints the totals. Returns `true` if there was no difference and no error.
    pub(super) fn finish(&self, is_applied: bool, is_final: bool) -> Result<bool> {
        let State { compared, acknowledged, changes, differences, errors, .. } = *self.state.borrow();
        let warnings = self.state.borrow().warnings.len();
        let is_good = differences + errors == 0;

        self.output.print("");
        self.output.print(&format!(
            "Changes: {changes}. Warnings: {warnings}. Differences: {differences}. Errors: {errors}."
        ));
        if is_applied {
            self.output.print(&format!(
                "Copies compared: {compared}. Acknowledgements carried over: {acknowledged}."
            ));
        }
        self.output.print(match (is_applied, is_good) {
            (false, true) => "Nothing was changed. Repeat the command with --apply to make these changes.",
            (false, false) => "Nothing was changed. This plan cannot be applied in full.",
            (true, true) if warnings == 0 => "Pulsar and Folio agree.",
            (true, true) => "Pulsar and Folio agree, except for the warnings.",
            (true, false) => {
                "The migration is incomplete: see the lines that start with `differs` or `error`."
            }
        });
        if is_good && is_final {
            self.output.print("The clients may move to Folio.");
        } else if is_good && is_applied {
            self.output
                .print("Before the clients move, stop them and repeat the command with --apply --final.");
        }

        self.output.finish().map(|()| is_good)
    }
}
