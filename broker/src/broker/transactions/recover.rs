//! Restores the outcomes of transactions, after the metadata has lost changes that the log still has.
//!
//! The metadata knows all transactions up to some moment. This finds the later ones in the restored entries and in the
//! brokers' journals, and stores what their topics would have stored:
//!
//! 1. A topic lists the aborted transactions that have entries in it, also as [`Abandoned`].
//! 2. A subscription acknowledges the messages that committed transactions have held.
//! 3. An open record gets its outcome, which its topics apply when they are opened.
//!
//! Each step can be repeated. The records go last, because step 2 skips a transaction whose record is committed.

mod journals;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use folio_ledger::storage::{Change, Expected, StoreError};
use folio_ledger::{LedgerFactory, Position, RepairReport, StoredLedger, ask};

use self::journals::{DISTRUSTED_THROUGH, Holds, Journals};
use super::TransactionCoordinator;
use crate::broker::catalog::is_topic;
use crate::dispatch::acknowledge_stored;
use crate::error::{Error, TransactionError};
use crate::options::TransactionOptions;
use crate::topic::{LastWrite, store_abandoned, store_aborted, store_time};
use crate::transaction::{
    Abandoned, BLOCK_SIZE, DAY_MS, JOURNAL_PREFIX, KEY_PREFIX, NEXT_ID_KEY, Record, TransactionState,
    journal_day, open_untrimmed, record_key,
};
use crate::util::stored::visit_entries;
use crate::util::time::{millis, unix_millis};

/// The most by which the clocks of two brokers are assumed to differ.
const MAX_SKEW_MS: u64 = 60 * 60 * 1_000;

/// For each topic, the IDs of the transactions that have entries in it, each with a position before the first entry.
type Writers = BTreeMap<String, BTreeMap<u64, Position>>;

impl TransactionCoordinator {
    /// Restores the outcomes of transactions after [`relist`](folio_ledger::relist) has updated outdated metadata.
    ///
    /// On a log whose durability is [`Replicated`](folio_ledger::storage::Durability::Replicated), brokers repeat each
    /// commit in the log. This keeps those transactions committed, with their acknowledgements, and aborts all others.
    /// No broker may be running. `ledgers` must be the [list](LedgerFactory::list) of `factory`. What cannot be
    /// restored is added to `report`.
    ///
    /// # Errors
    /// Fails if a store fails. It can then be repeated.
    ///
    /// # Cancel safety
    /// If the future is dropped, call this again before a broker starts.
    pub async fn recover(
        factory: &LedgerFactory,
        ledgers: &[StoredLedger],
        report: &mut RepairReport,
    ) -> Result<(), Error> {
        Recovery { factory, ledgers }.run(report).await.map_err(Error::new)
    }
}

#[derive(Clone, Copy)]
struct Recovery<'a> {
    factory: &'a LedgerFactory,
    /// Sorted by name.
    ledgers: &'a [StoredLedger],
}

impl Recovery<'_> {
    async fn run(self, report: &mut RepairReport) -> Result<(), TransactionError> {
        let reserved_at_ms = self.last_reservation_ms().await?;
        let newest_day = self.ledgers.iter().filter_map(|stored| journal_day(&stored.name)).max();
        // Brokers of earlier releases keep no journal, so their first transactions may have left only entries.
        let used_at_ms = reserved_at_ms
            .max(newest_day.map(|day| day.saturating_mul(DAY_MS)))
            .unwrap_or_else(|| self.last_close_ms());

        let records = self.records().await?;
        let writers = self.restored_writers(self.safely_before(used_at_ms), report).await?;
        let open = records.values().filter(|record| record.info.state == TransactionState::Open);
        let wanted = writers
            .values()
            .flat_map(BTreeMap::keys)
            .copied()
            .chain(open.map(|record| record.info.id))
            .collect();

        let mut journals = Journals::new(self, &records, wanted);
        journals.read(reserved_at_ms.unwrap_or(0), report).await?;

        // Nothing shows whether the client of an aborted transaction knows of that, nor its timeout without a record.
        let latest_deadline_ms = self.now_ms() + millis(TransactionOptions::default().max_timeout);

        let mut unknown = BTreeSet::new();
        let names: BTreeSet<_> = writers.keys().chain(journals.holds.keys()).collect();
        for name in names {
            let mut aborted = Vec::new();
            for (&id, &after) in writers.get(name).into_iter().flatten() {
                match journals.outcome(id) {
                    Some(TransactionState::Aborted) => {
                        let deadline_ms = records.get(&id).map_or(latest_deadline_ms, Record::deadline_ms);
                        aborted.push((id, Abandoned { after, deadline_ms }));
                    }
                    Some(_) => {}
                    None => drop(unknown.insert(name)),
                }
            }

            // Positions from before a divergence may now be those of other messages.
            let holds = journals.holds.get(name).filter(|_| !report.has_diverged);
            self.update_topic(name, &aborted, holds).await?;
        }

        for record in records.values().filter(|record| record.info.state == TransactionState::Open) {
            match journals.outcome(record.info.id) {
                Some(outcome) => self.decide(record, outcome, &writers).await?,
                None => unknown.extend(&record.info.topics),
            }
        }

        report_losses(report, &unknown, &journals.topics_with_unknown_holds());
        self.release_journals(journals.is_whole && !report.has_diverged, report).await
    }

    /// Returns a time that no broker's clock showed after `time_ms`, and this clock not during the repair.
    fn safely_before(self, time_ms: u64) -> u64 {
        time_ms.min(self.now_ms()).saturating_sub(MAX_SKEW_MS)
    }

    fn now_ms(self) -> u64 {
        unix_millis(&**self.factory.parts().cache.clock())
    }

    /// Returns the latest time at which a ledger was closed, which is that of the repair if it has restored entries.
    fn last_close_ms(self) -> u64 {
        self.ledgers.iter().filter_map(|stored| stored.closed_at_ms.last().copied()).max().unwrap_or(0)
    }

    /// Returns the time at which the metadata last reserved IDs, if it ever has.
    async fn last_reservation_ms(self) -> Result<Option<u64>, StoreError> {
        let counter = ask(|done| self.factory.parts().metadata.get(NEXT_ID_KEY, done)).await?;
        let next_id = |value: Bytes| value[..].try_into().map_or(0, u64::from_le_bytes);
        Ok(counter.map(|found| next_id(found.value) / BLOCK_SIZE))
    }

    /// Returns the intact records by ID.
    async fn records(self) -> Result<BTreeMap<u64, Record>, StoreError> {
        let metadata = &self.factory.parts().metadata;
        let keys = ask(|done| metadata.list(KEY_PREFIX, done)).await?;

        let mut records = BTreeMap::new();
        for page in keys.chunks(128) {
            let reads: Vec<_> = page.iter().map(|(key, _)| ask(|done| metadata.get(key, done))).collect();
            for ((key, _), read) in page.iter().zip(reads) {
                let found = key[KEY_PREFIX.len()..].parse().ok().zip(read.await?);
                records.extend(found.and_then(|(id, found)| Some((id, Record::decode(id, &found.value)?))));
            }
        }
        Ok(records)
    }

    /// Returns the transactions that have entries of which their topics' cursors may not know, by topic.
    ///
    /// `before_repair_ms` is any time before the ledgers were relisted. Damaged entries are added to `report`.
    async fn restored_writers(
        self,
        before_repair_ms: u64,
        report: &mut RepairReport,
    ) -> Result<Writers, TransactionError> {
        let mut writers = BTreeMap::new();

        for stored in self.ledgers.iter().filter(|stored| is_topic(&stored.name)) {
            // All ledgers that a repair extends or adds to a topic get the time of the repair as that of their close.
            let Some(last_close) = stored.closed_at_ms.last().filter(|time| **time >= before_repair_ms)
            else {
                continue;
            };
            let first_restored = stored.closed_at_ms.iter().position(|time| time == last_close).unwrap_or(0);
            let start = self.last_write(&stored.name).await?.log_end;

            let mut ids = BTreeMap::new();
            let mut damaged = 0;
            for &ledger in stored.ledger_ids[first_restored..].iter().filter(|id| **id >= start.ledger) {
                let first = start.max(Position { ledger, entry: 0 });
                let mut after = Position { entry: first.entry - 1, ..first };

                // The checksum is verified, because a topic with raw payloads can contain anything.
                let visit = |entry: &[u8]| {
                    let parsed = folio_wire::Entry::parse(entry).ok();
                    if let Some(id) = parsed.and_then(|entry| entry.metadata.txn_least_bits) {
                        ids.entry(id).or_insert(after);
                    }
                    after = after.next();
                };
                damaged += visit_entries(self.factory, first, visit).await?;
            }

            if damaged > 0 {
                report.other_losses.push(format!("{damaged} damaged entries of {:?}", stored.name));
            }
            if !ids.is_empty() {
                writers.insert(stored.name.clone(), ids);
            }
        }
        Ok(writers)
    }

    async fn last_write(self, topic: &str) -> Result<LastWrite, TransactionError> {
        let summary = self.factory.summary(topic).await?;
        Ok(LastWrite::of(summary.as_ref()))
    }

    /// Takes steps 1 and 2 for the topic `name`.
    async fn update_topic(
        self,
        name: &str,
        aborted: &[(u64, Abandoned)],
        holds: Option<&Holds>,
    ) -> Result<(), TransactionError> {
        if aborted.is_empty() && holds.is_none() {
            return Ok(());
        }

        let ledger = open_untrimmed(self.factory, name, false).await?;
        if !aborted.is_empty() {
            let ids: Vec<_> = aborted.iter().map(|(id, _)| *id).collect();
            store_aborted(&ledger, &ids).await?;
            store_abandoned(&ledger, aborted).await?;
        }
        if let Some(holds) = holds {
            for (subscription, texts) in &holds.by_subscription {
                acknowledge_stored(&ledger, subscription, texts).await?;
            }
            // Otherwise the next repair would acknowledge them again, perhaps after a seek.
            store_time(&ledger, holds.last_commit_ms.saturating_add(1)).await?;
        }
        Ok(ledger.close().await?)
    }

    /// Gives an open `record` its `outcome`, and the topics in which `writers` has found its entries.
    async fn decide(
        self,
        record: &Record,
        outcome: TransactionState,
        writers: &Writers,
    ) -> Result<(), TransactionError> {
        let mut ended = record.clone();
        ended.info.state = outcome;
        ended.ended_at_ms = record.info.begun_at_ms;

        // A topic can list a writer before it has joined. It takes a record that is deleted without it for an abort.
        let topics = &mut ended.info.topics;
        topics.extend(
            writers.iter().filter(|(_, ids)| ids.contains_key(&record.info.id)).map(|(name, _)| name.clone()),
        );
        topics.sort_unstable();
        topics.dedup();

        let change =
            Change { key: record_key(record.info.id), expected: Expected::Any, value: Some(ended.encode()?) };
        ask(|done| self.factory.parts().metadata.commit(vec![change], done)).await?;
        Ok(())
    }

    /// Releases the journals, which nothing trims, so that the report and later releases name only topics.
    ///
    /// Unless they `are_trusted`, this also marks their ledgers for later repairs, which could not tell.
    async fn release_journals(
        self,
        are_trusted: bool,
        report: &mut RepairReport,
    ) -> Result<(), TransactionError> {
        for stored in self.ledgers.iter().filter(|stored| stored.name.starts_with(JOURNAL_PREFIX)) {
            let ledger = open_untrimmed(self.factory, &stored.name, false).await?;
            if !are_trusted && let Some(last) = stored.ledger_ids.last() {
                ledger.set_property(DISTRUSTED_THROUGH, &last.to_string()).await?;
            }
            ledger.release_rescued().await?;
            ledger.close().await?;
        }

        for names in [&mut report.held, &mut report.rescued, &mut report.rebuilt] {
            names.retain(|name| !name.starts_with(JOURNAL_PREFIX));
        }
        Ok(())
    }
}

/// Reports the topics that have transactions with `unknown` outcomes or `unknown_holds`, and what a divergence means.
fn report_losses(report: &mut RepairReport, unknown: &BTreeSet<&String>, unknown_holds: &BTreeSet<&String>) {
    for topic in unknown {
        report.other_losses.push(format!(
            "the outcomes of some transactions of {topic:?}; it may deliver aborted messages, or lack committed ones"
        ));
    }

    for topic in unknown_holds {
        let loss = format!("any acknowledgements that the last committed transactions made in {topic:?}");
        report.other_losses.push(loss);
    }

    if report.has_diverged {
        report.other_losses.push(
            "possibly parts of the transactions that ended after the snapshot, because brokers have run on it"
                .to_owned(),
        );
    }
}
