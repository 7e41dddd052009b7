//! Skips expired entries only between connections, for a transport that
//! [tracks gaps](super::RemoteProducer::tracks_gaps).

use std::time::Duration;

use folio_ledger::Position;
use folio_sync::time::Instant;
use folio_sync::unwind::drop_all;
use folio_wire::{Entry, Metadata};

use super::filter::EntryFilter;
use crate::consumer::Message;
use crate::delivery_limits::due_ms;

/// The time after a gap in which expired entries are sent.
///
/// More entries expire during each reconnect, so a replicator that always skipped them might never send any.
const GAP_INTERVAL: Duration = Duration::from_secs(60);

/// Returns `true` if the entry with `metadata` was both published and due before `cutoff_ms`.
#[inline]
pub(super) fn has_expired(metadata: &Metadata<'_>, cutoff_ms: u64) -> bool {
    metadata.publish_time_ms < cutoff_ms && due_ms(metadata) < cutoff_ms
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Phase {
    /// The connection accepts gaps anywhere.
    #[default]
    Untracked,
    Sending,
    Skipping,
    /// The next entry needs a new connection.
    Ended,
}

#[derive(Default)]
pub(super) struct Gaps {
    phase: Phase,
    /// When a connection last began after a gap.
    resumed_at: Option<Instant>,
}

impl Gaps {
    pub(super) fn on_connected(&mut self, is_tracked: bool, now: Instant) {
        if self.must_reconnect() {
            self.resumed_at = Some(now);
        }
        self.phase = if is_tracked { Phase::Sending } else { Phase::Untracked };
    }

    pub(super) fn must_reconnect(&self) -> bool {
        self.phase == Phase::Ended
    }

    /// Returns the cutoff by which `entries` are skipped as expired, which is `cutoff_ms` or 0.
    ///
    /// If a gap ends among the entries, this removes those after it, and lowers `last` to its end.
    pub(super) fn limit(
        &mut self,
        entries: &mut Vec<Message>,
        last: &mut Position,
        filter: &EntryFilter,
        cutoff_ms: u64,
        now: Instant,
    ) -> u64 {
        let is_expired = |entry: &Message| {
            let metadata = Entry::parse_trusted(&entry.payload).ok()?.metadata;
            filter.passes(&metadata).then_some(has_expired(&metadata, cutoff_ms))
        };

        if self.phase == Phase::Untracked {
            return cutoff_ms;
        }
        if self.phase == Phase::Sending {
            let is_recent = self.resumed_at.is_some_and(|resumed_at| now.since(resumed_at) < GAP_INTERVAL);
            if cutoff_ms == 0 || is_recent || entries.iter().find_map(is_expired) != Some(true) {
                return 0;
            }
            self.phase = Phase::Skipping;
        }

        if let Some(index) = entries.iter().position(|entry| is_expired(entry) == Some(false)) {
            let next = entries[index].position;
            *last = Position { entry: next.entry - 1, ..next };
            drop_all(entries.drain(index..));
            self.phase = Phase::Ended;
        }
        cutoff_ms
    }
}
