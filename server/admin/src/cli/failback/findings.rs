//! Collects what is wrong with one topic, until it is clear whether waiting helps.

use std::fmt::{self, Display};

use folio_service::names::TopicName;
use folio_service::service::failback::TopicStatus;
use folio_service::stats::PositionState;

use super::options::Difference;
use super::report::Report;
use super::topics::subject;

const PREPARE: &str = "`folio failback prepare --apply`";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Severity {
    Warning,
    /// Unsafe, but replication may resolve it.
    Transient,
    Unsafe,
}

pub(super) struct Finding {
    severity: Severity,
    subject: String,
    text: String,
}

impl Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.subject, self.text)
    }
}

#[derive(Default)]
pub(super) struct Findings {
    list: Vec<Finding>,
    /// `None` if the command has no `--accept`.
    accepted: Option<Vec<Difference>>,
    /// The replication backlog that the command waits for.
    pub(super) unsent_entries: u64,
}

pub(super) fn describe_hold(cause: &str) -> String {
    format!("it is held, because {cause}. {}", hold_remedy())
}

/// Describes a subscription that is not held yet. Folio decides that only when it starts to replicate the position.
pub(super) fn describe_likely_hold() -> String {
    format!("it may be held, because Pulsar's backlog differs from Folio's. {}", hold_remedy())
}

fn hold_remedy() -> String {
    format!("Consume the messages that you need on Pulsar, and then run {PREPARE} with --release-holds")
}

impl Findings {
    pub(super) fn accepting(accepted: &[Difference]) -> Self {
        Self { accepted: Some(accepted.to_vec()), ..Self::default() }
    }

    pub(super) fn add(&mut self, severity: Severity, subject: impl Display, text: impl Display) {
        self.list.push(Finding { severity, subject: subject.to_string(), text: text.to_string() });
    }

    /// Adds a finding that is only a warning if the user has accepted the `difference`.
    pub(super) fn add_difference(
        &mut self,
        difference: Difference,
        severity: Severity,
        subject: impl Display,
        text: impl Display,
    ) {
        match &self.accepted {
            None => self.add(severity, subject, text),
            Some(accepted) if accepted.contains(&difference) => self.add(Severity::Warning, subject, text),
            Some(_) => self.add(
                severity,
                subject,
                format!("{text}. To proceed, pass --accept {}", difference.name()),
            ),
        }
    }

    pub(super) fn is_safe(&self) -> bool {
        self.list.iter().all(|finding| finding.severity == Severity::Warning)
    }

    /// Returns a finding that is worth waiting for, unless the topic would still be unsafe without it.
    pub(super) fn awaited(&self) -> Option<&Finding> {
        let find = |severity| self.list.iter().find(|finding| finding.severity == severity);
        find(Severity::Transient).filter(|_| find(Severity::Unsafe).is_none())
    }

    pub(super) fn print(self, report: &Report) {
        for Finding { severity, subject, text } in self.list {
            match severity {
                Severity::Warning => report.warn(subject, text),
                Severity::Transient | Severity::Unsafe => report.hazard(subject, text),
            }
        }
    }

    /// Adds all that keeps the messages or the positions of `part` from reaching Pulsar.
    pub(super) fn add_obstacles(&mut self, part: &TopicName, status: &TopicStatus) {
        // A terminated topic refuses Pulsar's replicator, so it cannot exchange positions.
        if status.end.is_none() || status.is_terminated {
            return;
        }

        let Some(replicator) = &status.replicator else {
            // The other brokers of a cluster apply a new list of clusters in the background.
            return self.add(
                Severity::Transient,
                part,
                format!("it is not replicated to Pulsar; run {PREPARE}"),
            );
        };
        if !replicator.is_connected {
            let error = replicator.last_error.as_ref().map_or_default(|error| format!(": {error}"));
            self.add(Severity::Transient, part, format!("its replicator is not connected{error}"));
        }

        for (name, subscription) in &status.subscriptions {
            let subject = subject(part, name);
            match &subscription.position {
                _ if !subscription.is_replicated => {
                    self.add(
                        Severity::Unsafe,
                        subject,
                        format!("it is not a replicated subscription; run {PREPARE}"),
                    );
                }
                PositionState::Held(cause) => self.add(Severity::Unsafe, subject, describe_hold(cause)),
                _ if !replicator.is_connected => {}
                PositionState::Starting => {
                    self.add(Severity::Transient, subject, "its first position has not been sent yet");
                }
                PositionState::Stopped(cause) => {
                    let text = format!("its position is not sent, because {cause}");
                    self.add_difference(Difference::Repeats, Severity::Transient, subject, text);
                }
                PositionState::Sending
                | PositionState::Sent
                | PositionState::AwaitsAck
                | PositionState::AwaitsMessage => {}
            }
        }
    }
}
