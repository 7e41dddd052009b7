//! Compares a backlog on Folio with its counterpart on Pulsar.
//!
//! An entry that came from Pulsar states its position there. The copies of Folio's own entries have unknown positions,
//! but are in order. Pulsar's backlog therefore has them all if it has the first or an earlier one, and Pulsar has
//! acknowledged no copy after that.

use folio_broker::Position;
use folio_service::service::failback::{MessageIdentity, Needs};

use super::entries::{Entries, Entry, MAX_SEARCHED, Positions, Search};
use crate::cli::migrate::api::Result;
use crate::cli::migrate::source::{count, without};

/// Returns the positions of `entries` that are after `position`.
fn after(entries: &Positions, position: Position) -> Positions {
    without(entries, &Positions::from([Position::EARLIEST..position.next()]))
}

fn is_copy_of(copy: &MessageIdentity, message: &MessageIdentity) -> bool {
    // Other characters do not survive an HTTP header.
    let is_name_intact = message.producer.bytes().all(|byte| byte.is_ascii_graphic());
    copy.sequence_id == message.sequence_id
        && copy.publish_time_ms == message.publish_time_ms
        && (!is_name_intact || copy.producer == message.producer)
}

pub(super) struct Comparison<'a> {
    needs: &'a Needs,
    /// The entries from Pulsar that are in the backlog only on Folio.
    missing_originals: u64,
    /// Pulsar's backlog, without the entries whose copies are in Folio's.
    pub(super) unmatched: Positions,
    /// The entries that Pulsar retains, but that are not in its backlog.
    acknowledged: Positions,
}

impl<'a> Comparison<'a> {
    /// Compares `needs` with Pulsar's `backlog`, which is a part of its `retained` entries.
    pub(super) fn new(needs: &'a Needs, backlog: &Positions, retained: &Positions) -> Self {
        let originals = needs.originals.iter().map(|span| span.range()).collect();
        Self {
            needs,
            missing_originals: count(&without(&originals, backlog)),
            unmatched: without(backlog, &originals),
            acknowledged: without(retained, backlog),
        }
    }

    /// Returns by how many entries Pulsar's backlog is longer, including markers.
    pub(super) fn surplus(&self) -> u64 {
        count(&self.unmatched).saturating_sub(self.needs.sent)
    }

    /// Describes a loss, if Pulsar may not deliver an entry that has been replicated in either direction.
    pub(super) async fn find_loss(&self, entries: &mut Entries<'_>) -> Result<Option<String>> {
        let lost = "Pulsar has acknowledged or deleted messages that Folio would still deliver";
        let unknown =
            format!("{MAX_SEARCHED} of Pulsar's entries do not show that it would deliver all messages");
        if self.missing_originals > 0 || count(&self.unmatched) < self.needs.sent {
            return Ok(Some(lost.to_owned()));
        }
        let Some(first) = &self.needs.first_sent else { return Ok(None) };

        let is_first_or_earlier = |entry: &Entry| match entry {
            Entry::FromFolio(copy) => {
                is_copy_of(copy, first) || Some(copy.publish_time_ms) < self.needs.min_publish_time_ms
            }
            Entry::Undeliverable | Entry::Other => false,
        };
        let candidates =
            after(&self.unmatched, self.needs.sent_after.map_or(Position::EARLIEST, |bound| bound.0));
        let start = match entries.find(&candidates, is_first_or_earlier).await? {
            Search::Found(position, _) => position,
            Search::NotFound => return Ok(Some(lost.to_owned())),
            Search::Abandoned => return Ok(Some(unknown)),
        };

        let is_copy = |entry: &Entry| matches!(entry, Entry::FromFolio(_));
        Ok(match entries.find(&after(&self.acknowledged, start), is_copy).await? {
            Search::Found(..) => Some(lost.to_owned()),
            Search::NotFound => None,
            Search::Abandoned => Some(unknown),
        })
    }

    /// Returns `true` if Pulsar's backlog may start with messages that Folio's does not have.
    pub(super) async fn is_behind(&self, entries: &mut Entries<'_>) -> Result<bool> {
        Ok(match (entries.first_message(&self.unmatched).await?, &self.needs.first_sent) {
            (Search::NotFound, _) => false,
            (Search::Found(_, Entry::FromFolio(copy)), Some(first)) => !is_copy_of(&copy, first),
            (Search::Found(..) | Search::Abandoned, _) => true,
        })
    }
}
