//! Reads from the journals what the metadata has forgotten.

use std::collections::{BTreeMap, BTreeSet};

use folio_ledger::{Position, RepairReport};

use super::Recovery;
use crate::error::TransactionError;
use crate::transaction::{
    BLOCK_SIZE, COMPLETE_DAYS, Event, JOURNAL_PREFIX, JournalEntry, Part, Record, TransactionState,
    journal_day,
};
use crate::util::stored::visit_entries;

/// The property of a journal with the ID of its last ledger at a repair that found a gap or a divergence.
///
/// Up to there, a missing commit proves no abort, and the position of a hold may be that of another message.
pub(super) const DISTRUSTED_THROUGH: &str = "folio.distrusted-through";

/// The holds in one topic that must be acknowledged again.
#[derive(Default)]
pub(super) struct Holds {
    /// Their text forms.
    pub(super) by_subscription: BTreeMap<String, BTreeSet<String>>,
    /// The time of the latest of their commits.
    pub(super) last_commit_ms: u64,
}

pub(super) struct Journals<'a> {
    recovery: Recovery<'a>,
    records: &'a BTreeMap<u64, Record>,
    /// The transactions whose outcomes are needed.
    wanted: BTreeSet<u64>,
    /// Those of them that have a commit.
    committed: BTreeSet<u64>,
    /// Those of them that would have a commit if anyone had seen them committed.
    covered: BTreeSet<u64>,
    /// Whether no entry is known to be missing or damaged.
    pub(super) is_whole: bool,
    /// The holds of the commits that their topics have not stored, by topic.
    pub(super) holds: BTreeMap<String, Holds>,
    /// The topics and the IDs of such commits whose holds may be missing, and of those whose holds are complete.
    doubtful: BTreeSet<(String, u64)>,
    complete: BTreeSet<(String, u64)>,
    /// When each topic last stored its transactions, as far as that has been read.
    written_at_ms: BTreeMap<String, Option<u64>>,
}

impl<'a> Journals<'a> {
    pub(super) fn new(
        recovery: Recovery<'a>,
        records: &'a BTreeMap<u64, Record>,
        wanted: BTreeSet<u64>,
    ) -> Self {
        Self {
            recovery,
            records,
            wanted,
            committed: BTreeSet::new(),
            covered: BTreeSet::new(),
            is_whole: true,
            holds: BTreeMap::new(),
            doubtful: BTreeSet::new(),
            complete: BTreeSet::new(),
            written_at_ms: BTreeMap::new(),
        }
    }

    /// Returns the outcome of the wanted transaction `id`, or `None` if it is unknown.
    pub(super) fn outcome(&self, id: u64) -> Option<TransactionState> {
        if self.committed.contains(&id) {
            return Some(TransactionState::Committed);
        }

        let decided = self.recorded_state(id).filter(|state| *state != TransactionState::Open);
        decided.or(self.covered.contains(&id).then_some(TransactionState::Aborted))
    }

    /// Returns the topics in which a committed transaction may have had holds that cannot be restored.
    pub(super) fn topics_with_unknown_holds(&self) -> BTreeSet<&String> {
        self.doubtful.difference(&self.complete).map(|(topic, _)| topic).collect()
    }

    fn recorded_state(&self, id: u64) -> Option<TransactionState> {
        self.records.get(&id).map(|record| record.info.state)
    }

    /// Reads the journals. The metadata must have been current at `known_at_ms`. Adds damaged entries to `report`.
    pub(super) async fn read(
        &mut self,
        known_at_ms: u64,
        report: &mut RepairReport,
    ) -> Result<(), TransactionError> {
        let recovery = self.recovery;
        let journals =
            recovery.ledgers.iter().filter_map(|stored| Some((journal_day(&stored.name)?, stored)));
        let newest_day = journals.clone().map(|(day, _)| day).max().unwrap_or(0);

        // An ID tells when its block was reserved, and all entries about its transaction are later.
        let first_wanted_ms = self.wanted.first().map_or(u64::MAX, |id| id / BLOCK_SIZE);
        let since_ms = recovery.safely_before(known_at_ms.min(first_wanted_ms));

        self.is_whole = !has_lost_entries(report);
        for (day, stored) in journals {
            let distrusted = stored.properties.get(DISTRUSTED_THROUGH);
            let last_distrusted = distrusted.map_or(-1, |id| id.parse().unwrap_or(i64::MAX));

            let ledgers = stored.ledger_ids.iter().zip(&stored.closed_at_ms);
            for (&ledger, _) in ledgers.filter(|(_, closed_at_ms)| **closed_at_ms >= since_ms) {
                let mut entries = Vec::new();
                let visit = |entry: &[u8]| entries.push(JournalEntry::decode(entry));
                let damaged = visit_entries(recovery.factory, Position { ledger, entry: 0 }, visit).await?;
                if damaged > 0 {
                    report.other_losses.push(format!("{damaged} damaged entries of {:?}", stored.name));
                }

                self.is_whole &= damaged == 0 && entries.iter().all(Option::is_some);
                for entry in entries.into_iter().flatten() {
                    if ledger > last_distrusted {
                        self.add(entry, day.saturating_add(COMPLETE_DAYS) >= newest_day).await?;
                    } else if let Event::Committed { id, .. } = entry.event {
                        self.committed.extend(self.wanted.get(&id));
                    }
                }
            }
            self.is_whole &= stored.error.is_none();
        }

        if !self.is_whole {
            self.covered.clear();
        }
        Ok(())
    }

    /// Adds an entry. `is_day_complete` says whether all journals from its day on still exist.
    async fn add(&mut self, entry: JournalEntry, is_day_complete: bool) -> Result<(), TransactionError> {
        match entry.event {
            Event::Reserved(ids) if is_day_complete && !ids.is_empty() => {
                self.covered.extend(self.wanted.range(ids));
            }
            Event::Reserved(_) => {}
            Event::Committed { id, parts } => {
                self.committed.extend(self.wanted.get(&id));
                for part in parts {
                    self.add_part(id, part, entry.time_ms).await?;
                }
            }
        }
        Ok(())
    }

    /// Adds a part of the commit of `id`, unless the metadata knows that commit.
    async fn add_part(&mut self, id: u64, part: Part, time_ms: u64) -> Result<(), TransactionError> {
        let (Part::Held { topic, .. } | Part::Delegated(topic) | Part::Complete(topic)) = &part;

        match (self.is_forgotten(id, topic, time_ms).await?, part) {
            (Some(true), Part::Held { topic, subscription, hold }) => {
                let holds = self.holds.entry(topic).or_default();
                holds.by_subscription.entry(subscription).or_default().insert(hold);
                holds.last_commit_ms = holds.last_commit_ms.max(time_ms);
            }
            // The coordinator's entry can count as forgotten although that of the topic's owner does not.
            (Some(_), Part::Complete(topic)) => drop(self.complete.insert((topic, id))),
            (Some(true) | None, Part::Delegated(topic)) | (None, Part::Held { topic, .. }) => {
                self.doubtful.insert((topic, id));
            }
            (Some(false), _) | (None, Part::Complete(_)) => {}
        }
        Ok(())
    }

    /// Returns whether `topic` exists and lacks the commit of `id` at `time_ms`, or `None` if that is unknown.
    ///
    /// A seek may have followed a commit that the topic has stored, whose acknowledgements must not be repeated.
    async fn is_forgotten(
        &mut self,
        id: u64,
        topic: &str,
        time_ms: u64,
    ) -> Result<Option<bool>, TransactionError> {
        let ledgers = self.recovery.ledgers;
        let found = ledgers.binary_search_by(|stored| stored.name.as_str().cmp(topic));
        if !found.is_ok_and(|index| ledgers[index].error.is_none()) {
            return Ok(Some(false));
        }

        // With a committed record, the metadata has the holds or their acknowledgements.
        if let Some(state) = self.recorded_state(id) {
            return Ok(Some(state != TransactionState::Committed));
        }

        // The transaction either began later, or its record has been deleted.
        if !self.written_at_ms.contains_key(topic) {
            let last_write = self.recovery.last_write(topic).await?;
            self.written_at_ms.insert(topic.to_owned(), last_write.time_ms);
        }
        Ok(self.written_at_ms[topic].map(|written_at_ms| time_ms >= written_at_ms))
    }
}

/// Returns `true` if a journal may lack entries. The repetition of a repair describes earlier losses as text.
fn has_lost_entries(report: &RepairReport) -> bool {
    let names = report.lost_entries.iter().map(|(name, _)| name);
    let may_name_journal = |text: &String| text.contains(JOURNAL_PREFIX) || text.contains("an unknown topic");
    names.chain(&report.other_losses).any(may_name_journal)
}
