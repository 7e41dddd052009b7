//! Separates the topics that have had one name since etcd's state, because each numbers its schemas from 0.
//!
//! The [purges] of a name divide its ledgers into *generations*. The last generation that has messages keeps the name.
//! Each earlier one becomes the topic `lost+found-ID`, where `ID` is that of its history, with the same partitions and
//! snapshots. etcd can only have the history of the first generation, which moves with it.
//!
//! Each step can be repeated, because the last generation stays in place, and the purges are settled at the end.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use folio_broker::StoredSnapshots;
use folio_cluster::Cluster;
use folio_ledger::{LedgerFactory, RepairReport, StoredLedger, wait};
use folio_service::error::Error;
use folio_service::names::TopicName;
use folio_service::schema::purges::{self, JOURNAL, Purge, Unsettled};
use folio_service::schema::{lost, owner_of};

use super::stores::{store_error, with_factory};
use crate::repair::listing::Listing;
use crate::repair::records::topic_name;

const FORGOTTEN_PURGES: &str = "the record of some deletions of topics with schemas; a topic that was created again \
                                may have the schemas of the deleted one";

/// A topic or a partition, with its compacted snapshots.
struct Member<'a> {
    name: TopicName,
    log: &'a StoredLedger,
    snapshots: Vec<&'a StoredLedger>,
}

/// The stored topics that share one name for their schemas, and the purges of that name.
#[derive(Default)]
struct Family<'a> {
    members: Vec<Member<'a>>,
    /// By ascending boundary. Each ends one generation.
    purges: Vec<&'a Purge>,
}

/// The ledgers that leave their topics.
#[derive(Default)]
struct Moves {
    /// The new managed ledger of each.
    targets: BTreeMap<i64, String>,
    losses: Vec<String>,
}

/// Leaves each topic that was deleted and created again only with ledgers and schemas that belong together.
pub(super) fn separate_recreated_topics(cluster: &Cluster, report: &mut RepairReport) -> Result<(), Error> {
    let copies = cluster.copied_ledgers()?;
    let mut moves = Moves::default();
    let unsettled = with_factory(cluster, |factory| {
        let Some(journal) = wait(factory.find(JOURNAL)).map_err(store_error)? else { return Ok(None) };
        let unsettled = wait(purges::unsettled(factory, &journal.ledger_ids)).map_err(store_error)?;

        let ledgers = wait(factory.list()).map_err(store_error)?;
        for family in families(&ledgers, &unsettled.purges) {
            if report.has_diverged {
                family.withdraw_schemas(factory, &mut moves)?;
            } else {
                family.set_aside(&copies, &mut moves);
                family.separate(factory, &mut moves)?;
            }
        }
        Ok(Some(unsettled))
    })?;
    let Some(Unsettled { purges, is_incomplete }) = unsettled else { return Ok(()) };

    if is_incomplete {
        moves.losses.push(FORGOTTEN_PURGES.to_owned());
    }
    if !moves.losses.is_empty() {
        cluster.move_ledgers(moves.targets, moves.losses, report)?;
    }

    with_factory(cluster, |factory| {
        if let Some(last) = purges.last() {
            wait(purges::settle(factory, last.number)).map_err(store_error)?;
        }
        release_journal(factory, report)
    })
}

/// Returns a family for each name that has both `purges` and stored topics.
fn families<'a>(ledgers: &'a [StoredLedger], purges: &'a [Purge]) -> Vec<Family<'a>> {
    let mut families = BTreeMap::<&str, Family<'_>>::new();
    for purge in purges {
        // A history outlives a purge that is interrupted.
        let family = families.entry(&purge.topic).or_default();
        family.purges.retain(|earlier| earlier.id != purge.id);
        family.purges.push(purge);
        family.purges.sort_by_key(|purge| purge.boundary);
    }

    let listing = Listing::new(ledgers);
    for log in ledgers {
        if let Some(name) = topic_name(&log.name)
            && let Some(family) = families.get_mut(&*owner_of(&name))
        {
            family.members.push(Member { name, log, snapshots: listing.snapshots_of(&log.name) });
        }
    }
    families.into_values().filter(|family| !family.members.is_empty()).collect()
}

/// Returns the topic that takes what `purge` has ended, or its partition if `name` is one.
fn lost_and_found(purge: &Purge, name: Option<&TopicName>) -> Result<TopicName, Error> {
    let whole = TopicName::parse(&format!("lost+found-{}", purge.id));
    let whole = whole.map_err(|refusal| store_error(refusal.message))?;
    Ok(match name.and_then(TopicName::parent) {
        Some((_, index)) => whole.partition(index),
        None => whole,
    })
}

impl Member<'_> {
    /// Returns the log and the snapshots.
    fn managed_ledgers(&self) -> impl Iterator<Item = &StoredLedger> {
        std::iter::once(self.log).chain(self.snapshots.iter().copied())
    }

    /// Makes the topic forget the snapshot of an earlier generation, and use its own if it `has_snapshot`.
    fn reset_compaction(&self, factory: &LedgerFactory, has_snapshot: bool) -> Result<(), Error> {
        let (key, value) = StoredSnapshots::reset_property(has_snapshot);
        let ledger = wait(factory.ledger(&self.log.name)).map_err(store_error)?;
        wait(ledger.set_property(key, &value)).map_err(store_error)?;
        wait(ledger.close()).map_err(store_error)
    }
}

impl Family<'_> {
    /// Returns the number of purges that precede `ledger`.
    fn generation_of(&self, ledger: i64) -> usize {
        self.purges.partition_point(|purge| purge.boundary <= ledger)
    }

    /// Plans to move each of the `copies` to a topic of its own, because its generation is unknown.
    fn set_aside(&self, copies: &BTreeSet<i64>, moves: &mut Moves) {
        for Member { log, .. } in &self.members {
            for &ledger in log.ledger_ids.iter().filter(|ledger| copies.contains(ledger)) {
                let target = format!("lost+found-{ledger}");
                moves
                    .losses
                    .push(format!("the place of some entries of {:?}; they are now in {target:?}", log.name));
                moves.targets.insert(ledger, target);
            }
        }
    }

    /// Moves the history away unless it is that of the last generation, and plans to move the earlier generations.
    fn separate(&self, factory: &LedgerFactory, moves: &mut Moves) -> Result<(), Error> {
        let managed = self.members.iter().flat_map(Member::managed_ledgers);
        let ledgers = managed.flat_map(|stored| &stored.ledger_ids);
        let newest = ledgers.filter(|ledger| !moves.targets.contains_key(ledger)).max();
        let last_generation = newest.map_or(0, |ledger| self.generation_of(*ledger));
        if last_generation == 0 {
            return Ok(());
        }

        self.move_history(factory)?;
        for purge in &self.purges[..last_generation] {
            let target = lost_and_found(purge, None)?.stored();
            moves.losses.push(format!(
                "the place of a deleted topic {:?}, which was created again; any messages and schemas that remain of \
                 it are now in {target:?}",
                purge.topic
            ));
        }

        let is_earlier = |ledger: &&i64| self.generation_of(**ledger) < last_generation;
        for member in &self.members {
            if !member.snapshots.is_empty() {
                let mut ledgers = member.snapshots.iter().flat_map(|snapshot| &snapshot.ledger_ids);
                member.reset_compaction(factory, ledgers.any(|ledger| !is_earlier(&ledger)))?;
            }

            for stored in member.managed_ledgers() {
                for &ledger in stored.ledger_ids.iter().filter(is_earlier) {
                    let purge = self.purges[self.generation_of(ledger)];
                    let topic = lost_and_found(purge, Some(&member.name))?.stored();

                    let is_log = stored.name == member.log.name;
                    let target = if is_log { topic } else { StoredSnapshots::renamed(&stored.name, &topic) };
                    moves.targets.entry(ledger).or_insert(target);
                }
            }
        }
        Ok(())
    }

    /// Makes every version that a message names count as lost.
    ///
    /// Once brokers have run on the outdated etcd, the ID of a ledger no longer shows its generation.
    fn withdraw_schemas(&self, factory: &LedgerFactory, moves: &mut Moves) -> Result<(), Error> {
        let mut count = 0;
        for Member { log, snapshots, .. } in &self.members {
            let snapshots: Vec<_> = snapshots.iter().map(|snapshot| &snapshot.ledger_ids[..]).collect();
            count = count.max(lost::count_named(factory, &log.ledger_ids, &snapshots).map_err(store_error)?);
        }
        if count == 0 {
            return Ok(());
        }

        self.move_history(factory)?;
        let metadata = &factory.parts().metadata;
        let name = &self.members[0].name;
        lost::reserve_in_cluster(Arc::clone(metadata), name, count).map_err(store_error)?;
        wait(lost::record_in_cluster(Arc::clone(metadata), name)).map_err(store_error)?;

        let first = self.purges[0];
        let target = lost_and_found(first, None)?.stored();
        moves.losses.push(format!(
            "the schemas of the messages of {:?}, which was deleted after the snapshot; read them as bytes. Any \
             schemas that it had are now in {target:?}",
            first.topic
        ));
        Ok(())
    }

    fn move_history(&self, factory: &LedgerFactory) -> Result<(), Error> {
        let target = lost_and_found(self.purges[0], None)?;
        let metadata = Arc::clone(&factory.parts().metadata);
        lost::move_in_cluster(metadata, &self.members[0].name, &target).map_err(store_error)
    }
}

/// Releases the journal, so that it can be rewritten, and the report and later releases name only topics.
fn release_journal(factory: &LedgerFactory, report: &mut RepairReport) -> Result<(), Error> {
    let journal = wait(factory.ledger(JOURNAL)).map_err(store_error)?;
    wait(journal.release_rescued()).map_err(store_error)?;
    wait(journal.close()).map_err(store_error)?;

    for names in [&mut report.held, &mut report.rescued, &mut report.rebuilt] {
        names.retain(|name| name != JOURNAL);
    }
    Ok(())
}
