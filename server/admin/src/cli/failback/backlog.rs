//! Compares a backlog on Folio with its counterpart on Pulsar.
//!
//! An entry that came from Pulsar states its position there. The copies of Folio's own entries have unknown positions,
//! but are in order. Pulsar's backlog therefore has them all if it has the first or an earlier one, and Pulsar has
//! neither acknowledged nor lost a copy after that.
//!
//! A restore or a crash of Pulsar can lose copies that Folio does not send again. Pulsar then starts a new ledger, so
//! it is enough to check that each ledger continues where the previous ledger ends.

use std::collections::BTreeMap;

use folio_broker::Position;
use folio_service::service::failback::{MessageIdentity, Needs};

use super::entries::{Entries, Entry, MAX_SEARCHED, Positions, Search};
use crate::cli::migrate::api::Result;
use crate::cli::migrate::source::{count, without};

/// Returns the positions of `entries` that are after `position`.
fn after(entries: &Positions, position: Position) -> Positions {
    without(entries, &Positions::from([Position::EARLIEST..position.next()]))
}

/// Returns the index of the original of `copy` among `fingerprints`.
fn index_of(copy: &MessageIdentity, fingerprints: &[u64]) -> Option<usize> {
    // An HTTP header may have altered the name. The fingerprint of the original then omits it.
    let unnamed = MessageIdentity { producer: String::new(), ..*copy };
    let candidates = [copy.fingerprint(), unnamed.fingerprint()];
    fingerprints.iter().position(|fingerprint| candidates.contains(fingerprint))
}

fn is_copy_of(copy: &MessageIdentity, message: &MessageIdentity) -> bool {
    index_of(copy, &[message.fingerprint()]).is_some()
}

fn is_copy(entry: &Entry) -> bool {
    matches!(entry, Entry::FromFolio(_))
}

/// Returns how many of the equal fingerprints at the start of `expected` have consecutive copies that end at `last`.
///
/// A message that its producer has sent again has the same fingerprint, so one copy does not say which one it is.
async fn count_repeats(
    expected: &[u64],
    mut last: Position,
    ledger: &Positions,
    entries: &mut Entries<'_>,
) -> Result<usize> {
    let mut count = 1;
    while expected.get(count) == expected.first() {
        let earlier = ledger & &Positions::from([Position::EARLIEST..last]);
        match entries.find_last(&earlier, is_copy).await? {
            Search::Found(position, Entry::FromFolio(copy)) if index_of(&copy, expected) == Some(0) => {
                last = position;
            }
            _ => break,
        }
        count += 1;
    }
    Ok(count)
}

fn describe_abandoned_search() -> String {
    format!("{MAX_SEARCHED} of Pulsar's entries do not show that it would deliver all messages")
}

/// What Folio has sent of one topic or partition.
#[derive(Default)]
pub(super) struct Sent {
    /// The fingerprints of the messages, in order.
    pub(super) fingerprints: Vec<u64>,
    /// The ledger to which Pulsar appends.
    pub(super) newest_ledger: i64,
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
    pub(super) async fn find_loss(&self, sent: &Sent, entries: &mut Entries<'_>) -> Result<Option<String>> {
        let lost = "Pulsar has acknowledged or deleted messages that Folio would still deliver";
        if self.missing_originals > 0 || count(&self.unmatched) < self.needs.sent {
            return Ok(Some(lost.to_owned()));
        }
        let Some(first) = &self.needs.first_sent else { return Ok(None) };

        let is_first_or_earlier = |entry: &Entry| match entry {
            Entry::FromFolio(copy) => is_copy_of(copy, first) || self.is_before_backlog(copy),
            Entry::Undeliverable | Entry::Other => false,
        };
        let candidates =
            after(&self.unmatched, self.needs.sent_after.map_or(Position::EARLIEST, |bound| bound.0));
        let start = match entries.find(&candidates, is_first_or_earlier).await? {
            Search::Found(position, _) => position,
            Search::NotFound => return Ok(Some(lost.to_owned())),
            Search::Abandoned => return Ok(Some(describe_abandoned_search())),
        };

        match entries.find(&after(&self.acknowledged, start), is_copy).await? {
            Search::Found(..) => Ok(Some(lost.to_owned())),
            Search::NotFound => self.find_gap(first, start, sent, entries).await,
            Search::Abandoned => Ok(Some(describe_abandoned_search())),
        }
    }

    fn is_before_backlog(&self, copy: &MessageIdentity) -> bool {
        Some(copy.publish_time_ms) < self.needs.min_publish_time_ms
    }

    /// Describes a loss, if the ledgers from `start` on lack the copy of `first` or of a later message.
    async fn find_gap(
        &self,
        first: &MessageIdentity,
        start: Position,
        sent: &Sent,
        entries: &mut Entries<'_>,
    ) -> Result<Option<String>> {
        let describe =
            |count: usize| format!("Pulsar has lost {count} of Folio's copies, as after a restore");
        let mut expected = &sent.fingerprints[index_of(first, &sent.fingerprints).unwrap_or(0)..];

        let mut ledgers = BTreeMap::<i64, Positions>::new();
        for range in without(&self.unmatched, &Positions::from([Position::EARLIEST..start])) {
            ledgers.entry(range.start.ledger).or_default().insert(range);
        }

        for (ledger, positions) in ledgers {
            // After a lost receipt, a ledger starts with copies that the previous ledger has too.
            let skipped = match entries.find(&positions, is_copy).await? {
                Search::Found(_, Entry::FromFolio(copy)) => index_of(&copy, expected).unwrap_or(0),
                Search::Found(..) | Search::NotFound => continue,
                Search::Abandoned => return Ok(Some(describe_abandoned_search())),
            };
            if skipped > 0 {
                return Ok(Some(describe(skipped)));
            }
            if ledger == sent.newest_ledger {
                return Ok(None);
            }

            // This passes over the copies whose originals a restore of Folio has lost.
            let is_known = |entry: &Entry| match entry {
                Entry::FromFolio(copy) => self.is_before_backlog(copy) || index_of(copy, expected).is_some(),
                Entry::Undeliverable | Entry::Other => false,
            };
            let stored = match entries.find_last(&positions, is_known).await? {
                Search::Found(position, Entry::FromFolio(last)) => match index_of(&last, expected) {
                    Some(index) => {
                        index + count_repeats(&expected[index..], position, &positions, entries).await?
                    }
                    None => 0,
                },
                Search::Found(..) | Search::NotFound => 0,
                Search::Abandoned => return Ok(Some(describe_abandoned_search())),
            };
            expected = &expected[stored..];
            if expected.is_empty() {
                return Ok(None);
            }
        }
        Ok(Some(describe(expected.len())))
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
