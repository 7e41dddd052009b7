//! The state and statistics of a remote.

use std::ops::Range;

use folio_ledger::{CursorInfo, Position, ReadError};
use folio_sync::time::Instant;

use super::StoredRemote;
use crate::error::ReplicationError;
use crate::options::RemoteOptions;
use crate::stall::{STALL_AFTER, StallCause};

/// Whether entries are being copied to a remote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
pub enum RemoteState {
    /// The replicator is connecting, or waiting to try again.
    Connecting,
    /// The replicator is connected.
    Connected,
    /// The remote was [paused](crate::Topic::pause_remote).
    Paused,
    /// No replicator is running, because the topic is closed or because of the
    /// [last error](RemoteStatus::last_error).
    Stopped,
}

/// A snapshot of a remote, returned by [`Topic::remotes`](crate::Topic::remotes).
///
/// Counters start at 0 when the topic is opened.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
pub struct RemoteStatus {
    /// The remote's [name](RemoteOptions::name).
    pub name: String,
    /// The remote's settings.
    #[cfg_attr(feature = "serde", serde(skip))]
    pub options: RemoteOptions,
    /// Whether entries are being copied.
    pub state: RemoteState,
    /// Number of entries that the topic retains for the remote, including those in flight.
    pub backlog: u64,
    /// The [estimated](folio_ledger::ManagedLedger::bytes_from) size of the backlog, in bytes.
    pub backlog_bytes: u64,
    /// The position at which the backlog starts.
    pub first_unacked: Position,
    /// Number of entries that were sent and are not acknowledged yet.
    pub in_flight: u64,
    /// Number of entries that the remote has acknowledged.
    pub replicated: u64,
    /// Total size of those entries, in bytes.
    pub replicated_bytes: u64,
    /// Number of entries that were not sent because they were not meant for the remote, expired or malformed.
    pub skipped: u64,
    /// Number of entries that the remote acknowledged in the last full second.
    pub entries_per_second: u64,
    /// Total size of those entries, in bytes.
    pub bytes_per_second: u64,
    /// Number of times that the replicator paused the topic's writes because it lacked CPU time.
    pub write_pauses: u64,
    /// The most recent error. It remains after replication has recovered.
    #[cfg_attr(feature = "serde", serde(serialize_with = "crate::util::serialize_text"))]
    pub last_error: Option<ReplicationError>,
    /// The latest range in which the remote has lost entries, as in a restore, that the topic no longer retains.
    pub gap: Option<Range<Position>>,
    /// Why the backlog is not advancing, or is slowed, although the remote is connected.
    #[cfg_attr(feature = "serde", serde(skip))]
    pub stall: Option<StallCause>,
}

/// A number of entries and their total size.
type Totals = (u64, u64);

/// Whether the remote has reported a position that was never sent.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Divergence {
    None,
    /// The stream needs a new ID.
    Detected,
    /// The stream has a new ID, and has not connected with it yet.
    NewStream,
}

/// The state of a remote that outlives its replicators while the topic is open.
pub(crate) struct Progress {
    pub(crate) state: RemoteState,
    pub(crate) last_error: Option<ReplicationError>,
    /// No entry after this position can have been sent.
    pub(super) max_sent: Position,
    pub(crate) divergence: Divergence,
    pub(super) gap: Option<Range<Position>>,
    pub(super) in_flight: u64,
    pub(super) skipped: u64,
    pub(super) write_pauses: u64,
    /// The error of the last read, if that failed.
    pub(super) read_error: Option<ReadError>,
    /// Until when the rate limit is reported.
    pub(super) throttled_until: Instant,
    /// Since when the entries in flight have awaited an acknowledgement.
    pub(super) waiting_since: Instant,
    replicated: Totals,
    /// The second of the last acknowledgement.
    second: u64,
    /// The totals of the second before `second`, and of `second` itself.
    recent: [Totals; 2],
}

impl Progress {
    pub(crate) fn new(max_sent: Position) -> Self {
        Self {
            state: RemoteState::Connecting,
            last_error: None,
            max_sent,
            divergence: Divergence::None,
            gap: None,
            in_flight: 0,
            skipped: 0,
            write_pauses: 0,
            read_error: None,
            throttled_until: Instant::ORIGIN,
            waiting_since: Instant::ORIGIN,
            replicated: (0, 0),
            second: 0,
            recent: [(0, 0); 2],
        }
    }

    /// Clears the statistics of a removed remote.
    pub(crate) fn reset(&mut self) {
        *self = Self::new(self.max_sent);
    }

    /// Returns the totals of the second before `now`, and of the current second.
    fn recent_at(&self, now: Instant) -> [Totals; 2] {
        match now.since(Instant::ORIGIN).as_secs().saturating_sub(self.second) {
            0 => self.recent,
            1 => [self.recent[1], (0, 0)],
            _ => [(0, 0); 2],
        }
    }

    pub(super) fn record_replicated(&mut self, (entries, bytes): Totals, now: Instant) {
        let [previous, current] = self.recent_at(now);
        self.recent = [previous, (current.0 + entries, current.1 + bytes)];
        self.waiting_since = now;
        self.second = now.since(Instant::ORIGIN).as_secs();
        self.replicated = (self.replicated.0 + entries, self.replicated.1 + bytes);
    }

    /// Returns what a connected replicator is waiting for, apart from transactions.
    pub(crate) fn stall(&self, now: Instant) -> Option<StallCause> {
        let elapsed = now.since(self.waiting_since);
        if let Some(error) = self.read_error.clone() {
            Some(StallCause::ReadFailed { error })
        } else if self.in_flight > 0 && elapsed >= STALL_AFTER {
            Some(StallCause::RemoteUnresponsive { elapsed })
        } else {
            (now < self.throttled_until).then_some(StallCause::ReplicationRate)
        }
    }

    /// Returns the status of the remote whose cursor is `cursor`.
    pub(crate) fn status(&self, cursor: &CursorInfo, backlog_bytes: u64, now: Instant) -> RemoteStatus {
        let StoredRemote { options, is_paused } = StoredRemote::decode(&cursor.properties);
        let [(entries_per_second, bytes_per_second), _] = self.recent_at(now);
        RemoteStatus {
            name: options.name(),
            options,
            state: if is_paused { RemoteState::Paused } else { self.state },
            backlog: cursor.backlog,
            backlog_bytes,
            first_unacked: cursor.mark_deleted,
            in_flight: self.in_flight,
            replicated: self.replicated.0,
            replicated_bytes: self.replicated.1,
            skipped: self.skipped,
            entries_per_second,
            bytes_per_second,
            write_pauses: self.write_pauses,
            last_error: self.last_error.clone(),
            gap: self.gap.clone(),
            stall: None,
        }
    }
}
