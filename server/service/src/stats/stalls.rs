//! Explains why a subscription, a topic's producers or its replication are not advancing.
//!
//! The broker derives the [causes](folio_broker::StallCause), and this module puts them into words.

mod keys;
mod partitions;
#[cfg(test)]
mod tests;
mod text;
mod words;

use std::collections::BTreeMap;
use std::ops::Range;

use folio_broker::ledger::{CursorError, CursorInfo};
use folio_broker::{RemoteState, RemoteStatus, StallCause, Subscription, Topic};

pub(super) use self::keys::{Keys, read_keys};
pub(super) use self::partitions::MergedReasons;
use self::text::{clip, entries};
use self::words::{Subject, describe};
use super::{PositionReport, PositionState};
use crate::refusal::REPLICATION_PAUSED;

/// One reason why something is not advancing.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub struct Stall {
    /// Identifies the kind of reason to programs, such as `noPermits`.
    pub(crate) code: &'static str,
    /// The reason in a sentence or two, with the names and numbers that it concerns.
    pub message: String,
}

fn describe_all(causes: &[StallCause], subject: Subject<'_>) -> Vec<Stall> {
    causes.iter().filter_map(|cause| describe(cause, subject)).collect()
}

/// Returns the reasons of a subscription that has consumers. They name the `keys` that have been read.
pub(super) fn of_subscription(
    subscription: &Subscription,
    backlog: u64,
    is_shared: bool,
    keys: &Keys,
) -> Vec<Stall> {
    if backlog == 0 {
        return Vec::new();
    }
    describe_all(&subscription.stalls(), Subject { backlog, is_shared, keys })
}

/// Returns the reasons of a durable subscription that has no consumers.
pub(super) fn of_unused(cursor: &CursorInfo) -> Vec<Stall> {
    if let Some(error @ (CursorError::Damaged { .. } | CursorError::Version { .. })) = &cursor.error {
        let message = format!("The subscription's stored position cannot be read: {}.", clip(error));
        return vec![Stall { code: "cursorUnreadable", message }];
    }

    if cursor.backlog == 0 {
        return Vec::new();
    }
    describe_all(&[StallCause::NoConsumer], Subject { backlog: cursor.backlog, ..Subject::NONE })
}

/// Returns why a replicated subscription is not advancing in other clusters.
///
/// Each code appears once, for the first cluster that it applies to, because it identifies a sample of a metric.
pub(super) fn of_position(report: &PositionReport) -> Vec<Stall> {
    let mut stalls: Vec<Stall> = Vec::new();
    for stall in report.states.iter().filter_map(|(cluster, state)| of_position_in(cluster, state)) {
        if stalls.iter().all(|earlier| earlier.code != stall.code) {
            stalls.push(stall);
        }
    }
    stalls
}

fn of_position_in(cluster: &str, state: &PositionState) -> Option<Stall> {
    let name = text::quoted(cluster);
    Some(match state {
        PositionState::Held(cause) => {
            let message = format!(
                "The subscription is held, so its position on {name} does not advance: {}. Consume the messages \
                 that you need there, and then run folio failback prepare --apply --release-holds.",
                clip(cause)
            );
            Stall { code: "positionHeld", message }
        }
        PositionState::Stopped(cause) => {
            let message = format!("The subscription's position is not sent to {name}: {}.", clip(cause));
            Stall { code: "positionNotSent", message }
        }
        PositionState::AwaitsMessage => {
            let message = format!(
                "The subscription's position on {name} advances once the topic's next message is consumed, because \
                 the replicator has reconnected."
            );
            Stall { code: "positionAwaitsMessage", message }
        }
        PositionState::Starting | PositionState::Sending | PositionState::Sent | PositionState::AwaitsAck => {
            return None;
        }
    })
}

pub(super) fn of_producers(topic: &Topic) -> Vec<Stall> {
    describe_all(&topic.publish_stalls(), Subject::NONE)
}

/// Returns the reasons of each stalled remote, by name. `is_open` says whether their topic is open.
pub(super) fn of_remotes(remotes: &[RemoteStatus], is_open: bool) -> BTreeMap<String, Vec<Stall>> {
    let mut stalls = BTreeMap::new();
    for remote in remotes {
        let mut reasons = Vec::from_iter(of_gap(remote));
        if let Some(pause) = of_paused_copy(remote) {
            reasons.push(pause);
        } else if remote.backlog > 0 {
            reasons.extend(of_remote(remote, is_open));
        }

        if !reasons.is_empty() {
            stalls.insert(remote.name.clone(), reasons);
        }
    }
    stalls
}

fn of_gap(remote: &RemoteStatus) -> Option<Stall> {
    let Range { start, end } = remote.gap.as_ref()?;

    let name = text::quoted(&remote.name);
    let message = format!(
        "Cluster {name} has lost messages, as after a restore. Any from {start} and before {end} are no longer \
         retained here, and cannot be sent again."
    );
    Some(Stall { code: "replicationGap", message })
}

fn of_paused_copy(remote: &RemoteStatus) -> Option<Stall> {
    let error = remote.last_error.as_ref().filter(|_| remote.state == RemoteState::Connecting)?;
    if !error.to_string().ends_with(REPLICATION_PAUSED) {
        return None;
    }

    let name = text::quoted(&remote.name);
    let backlog = entries(remote.backlog);
    let message = format!("Cluster {name} has a backlog of {backlog}, and {REPLICATION_PAUSED}.");
    Some(Stall { code: "replicationPaused", message })
}

fn of_remote(remote: &RemoteStatus, is_open: bool) -> Option<Stall> {
    let name = text::quoted(&remote.name);
    let backlog = entries(remote.backlog);
    let error = remote.last_error.as_ref().map(|error| format!(" Last error: {}.", clip(error)));
    let error = error.unwrap_or_default();

    Some(match (remote.state, &remote.stall) {
        (RemoteState::Paused, _) => {
            let message = format!("Replication to {name} is paused, with a backlog of {backlog}.");
            Stall { code: "replicationPaused", message }
        }
        (RemoteState::Stopped, _) if !is_open => {
            let message =
                format!("The topic is not open, so its backlog of {backlog} is not being sent to {name}.");
            Stall { code: "topicNotOpen", message }
        }
        (RemoteState::Stopped, _) => {
            let message = format!("Replication to {name} has stopped, with a backlog of {backlog}.{error}");
            Stall { code: "replicationStopped", message }
        }
        (RemoteState::Connecting, _) => {
            let message =
                format!("The replicator is not connected to {name}, and has a backlog of {backlog}.{error}");
            Stall { code: "remoteDisconnected", message }
        }
        (_, Some(StallCause::ReplicationRate)) => {
            let rate = text::limits(remote.options.rate.messages, remote.options.rate.bytes);
            let message = format!(
                "Replication to {name} is limited to {rate} per second by the policy replicatorDispatchRate, and \
                 has a backlog of {backlog}."
            );
            Stall { code: "replicationRate", message }
        }
        (_, Some(StallCause::RemoteUnresponsive { elapsed, .. })) => {
            let in_flight = entries(remote.in_flight);
            let elapsed = text::time(*elapsed);
            let message = format!(
                "Cluster {name} is connected, but has acknowledged nothing for {elapsed}, with {in_flight} in \
                 flight. Check whether it holds the producers of this topic."
            );
            Stall { code: "remoteUnresponsive", message }
        }
        (_, cause) => return describe(cause.as_ref()?, Subject { backlog: remote.backlog, ..Subject::NONE }),
    })
}
