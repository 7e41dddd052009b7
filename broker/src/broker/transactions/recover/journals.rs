//! Reads from the journals what the metadata has forgotten.

use std::collections::{BTreeMap, BTreeSet};

use folio_ledger::{Position, RepairReport};

use super::Recovery;
use crate::error::TransactionError;
use crate::transaction::{
    BLOCK_SIZE, COMPLETE_DAYS, Event, HeldMessages, JOURNAL_PREFIX, JournalEntry, Record, TransactionState,
    journal_day,
};

/// The text forms of holds, by subscription.
pub(super) type Holds = BTreeMap<String, BTreeSet<String>>;

pub(super) struct Journals<'a> {
    recovery: Recovery<'a>,
    records: &'a BTreeMap<u64, Record>,
    /// The transactions whose outcomes are needed.
    wanted: BTreeSet<u64>,
    /// Those of them that have a commit.
    committed: BTreeSet<u64>,
    /// Those of them that would have a commit if anyone had seen them committed.
    covered: BTreeSet<u64>,
    /// The holds of the commits that their topics have not stored, by topic.
    pub(super) holds: BTreeMap<String, Holds>,
    /// When each topic last stored its transactions, as far as that has been read.
    written_at_ms: BTreeMap<String, u64>,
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
            holds: BTreeMap::new(),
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

    fn recorded_state(&self, id: u64) -> Option<TransactionState> {
        self.records.get(&id).map(|record| record.info.state)
    }

    /// Reads the journals. The metadata must have been current at `known_at_ms`.
    pub(super) async fn read(
        &mut self,
        known_at_ms: u64,
        report: &RepairReport,
    ) -> Result<(), TransactionError> {
        let recovery = self.recovery;
        let journals =
            recovery.ledgers.iter().filter_map(|stored| Some((journal_day(&stored.name)?, stored)));
        let newest_day = journals.clone().map(|(day, _)| day).max().unwrap_or(0);

        // An ID tells when its block was reserved, and all entries about its transaction are later.
        let first_wanted_ms = self.wanted.first().map_or(u64::MAX, |id| id / BLOCK_SIZE);
        let since_ms = recovery.safely_before(known_at_ms.min(first_wanted_ms));

        let mut is_whole = !has_lost_entries(report);
        for (day, stored) in journals {
            let ledgers = stored.ledger_ids.iter().zip(&stored.closed_at_ms);
            for (&ledger, _) in ledgers.filter(|(_, closed_at_ms)| **closed_at_ms >= since_ms) {
                let mut entries = Vec::new();
                let visit = |entry: &[u8]| entries.push(JournalEntry::decode(entry));
                recovery.visit_entries(Position { ledger, entry: 0 }, visit).await?;

                is_whole &= entries.iter().all(Option::is_some);
                for entry in entries.into_iter().flatten() {
                    self.add(entry, day.saturating_add(COMPLETE_DAYS) >= newest_day).await?;
                }
            }
            is_whole &= stored.error.is_none();
        }

        if !is_whole {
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
            Event::Committed { id, holds } => {
                self.committed.extend(self.wanted.get(&id));

                // With a committed record, the metadata has the holds or their acknowledgements.
                if self.recorded_state(id) != Some(TransactionState::Committed) {
                    for held in holds {
                        self.add_hold(held, entry.time_ms).await?;
                    }
                }
            }
        }
        Ok(())
    }

    /// Adds a hold that was committed at `time_ms`, unless its topic is gone or has stored a later state.
    ///
    /// A seek may have followed an earlier commit, whose acknowledgements must therefore not be repeated.
    async fn add_hold(&mut self, held: HeldMessages, time_ms: u64) -> Result<(), TransactionError> {
        let HeldMessages { topic, subscription, text } = held;
        let ledgers = self.recovery.ledgers;
        let found = ledgers.binary_search_by(|stored| stored.name.cmp(&topic));
        if !found.is_ok_and(|index| ledgers[index].error.is_none()) {
            return Ok(());
        }

        if !self.written_at_ms.contains_key(&topic) {
            let last_write = self.recovery.last_write(&topic).await?;
            self.written_at_ms.insert(topic.clone(), last_write.time_ms);
        }
        if time_ms >= self.written_at_ms[&topic] {
            self.holds.entry(topic).or_default().entry(subscription).or_default().insert(text);
        }
        Ok(())
    }
}

/// Returns `true` if a journal may lack entries. The repetition of a repair describes earlier losses as text.
fn has_lost_entries(report: &RepairReport) -> bool {
    let names = report.lost_entries.iter().map(|(name, _)| name);
    names.chain(&report.other_losses).any(|text| text.contains(JOURNAL_PREFIX))
}
