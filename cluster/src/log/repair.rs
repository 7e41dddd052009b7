//! Makes the rows in etcd describe what the bucket has, after etcd has been restored from an earlier state.
//!
//! No broker may run. Each step can be repeated, and all writers are sealed at the end, so that their objects
//! count as committed from then on.
//!
//! | Module | Job |
//! |---|---|
//! | [`survey`] | Finds the entries that a writer's objects have |
//! | [`plan`] | Compares them with the writer's rows, and decides what to change |
//! | [`placement`] | Chooses the ID and the group of each ledger that is added |
//! | [`copy`] | Rewrites entries that no row can describe where they are |
//! | [`notes`] | Records what the repetition of an interrupted repair could not find out |

mod copy;
mod notes;
mod placement;
mod plan;
mod survey;

use std::collections::{BTreeMap, BTreeSet};

use folio_ledger::RepairReport;
use folio_ledger::storage::{LogStorage, MetadataStore};
use folio_sync::Mutex;
use futures_util::{StreamExt, TryStreamExt, stream};

pub(crate) use self::notes::NOTES;
use self::placement::Placement;
use self::plan::{Addition, Plan};
use self::survey::Survey;
use super::backup::{self, CopiedWriters, load_newest};
use super::collect::{Failure, alive_writers, writers};
use super::names::{HEADS, LEDGERS, SEALED, WriterId};
use super::row::StoredRow;
use super::{Log, registration};
use crate::kv::{KeyValue, Op, Txn};

const PARALLEL_GROUPS: usize = 16;

impl Log {
    /// Stores the keys of the newest copy in the bucket. Returns its time in Unix seconds, if there is one.
    pub(crate) async fn restore_copy(&self) -> Result<Option<u64>, Failure> {
        let Some(copy) = load_newest(self).await? else { return Ok(None) };

        let mut operations = Vec::new();
        for (key, value) in copy.keys {
            if key.starts_with(LEDGERS) {
                // The copy has each row once, but etcd also indexes it by group and by writer.
                let stored = StoredRow::decode(&KeyValue { key, value, revision: 0, lease: None })?;
                operations.extend(stored.row.put(&stored.unknown));
            } else {
                operations.push(Op::Put(key, value, None));
            }
        }

        self.kv.apply(operations).await?;
        Ok(Some(copy.unix_seconds))
    }

    /// Returns `true` if the bucket has a copy from after etcd's state.
    pub(crate) async fn has_newer_copy(&self) -> Result<bool, Failure> {
        backup::has_newer(&*self.kv, &*self.objects, &self.reader).await
    }

    /// Makes [`has_newer_copy`](Self::has_newer_copy) return `false`.
    pub(crate) async fn count_copies(&self) -> Result<(), Failure> {
        backup::count_all(self).await
    }

    /// Compares the bucket with etcd. `progress` gets the number of spans that are done, and their total.
    pub(crate) async fn plan_repair(
        &self,
        metadata: &dyn MetadataStore,
        progress: &(dyn Fn(usize, usize) + Sync),
    ) -> Result<Plan, Failure> {
        let copied = CopiedWriters::load(self).await?;
        let mut highest_registration = registration::highest(&*self.kv).await?;
        let mut departed = self.departed_writers().await?;
        // A newer copy also knows the writers whose folders are lost.
        if copied.highest_registration > highest_registration {
            departed.extend(copied.heads.keys());
            highest_registration = copied.highest_registration;
        }

        let mut surveys = Vec::new();
        for writer in departed {
            let survey = Survey::new(self, writer, &copied).await?;
            highest_registration = highest_registration.max(survey.registration.unwrap_or(0));
            surveys.push(survey);
        }

        let total_spans = surveys.iter().map(|survey| survey.spans().len()).sum();
        let surveyed_spans = Mutex::new(0);
        let count_span = || {
            let mut surveyed = surveyed_spans.lock();
            *surveyed += 1;
            progress(*surveyed, total_spans);
        };

        // This precedes the planning, which would take the row of an unfinished copy for an open ledger.
        let finished_copies = notes::discard_unfinished_copies(self).await?;

        let mut plan = Plan { finished_copies, ..Plan::default() };
        for survey in surveys {
            let ledgers = survey.run(&count_span).await?;
            plan.add_writer(&survey, ledgers).await?;
        }
        // Once they are sealed, none of these writers is newer than etcd.
        plan.seals.push(registration::put_highest(highest_registration));
        plan.set_aside_debris(metadata).await?;
        Ok(plan)
    }

    /// Returns the writers that the bucket or etcd knows, except for the repair's own.
    async fn departed_writers(&self) -> Result<BTreeSet<WriterId>, Failure> {
        let folders = self.objects.list("").await?;
        let mut departed: BTreeSet<_> = folders.iter().filter_map(|name| WriterId::parse(name)).collect();
        departed.extend(writers(&*self.kv, HEADS).await?);
        departed.extend(writers(&*self.kv, SEALED).await?);

        let alive = alive_writers(self).await?;
        departed.retain(|writer| !alive.contains_key(writer));
        Ok(departed)
    }

    /// Applies `plan`, with `store` as this log's interface. Returns the report, and the names of all groups.
    pub(crate) async fn apply_repair(
        &self,
        mut plan: Plan,
        store: &dyn LogStorage,
    ) -> Result<(RepairReport, BTreeSet<String>), Failure> {
        let known_groups: BTreeSet<_> = plan.last_ids.keys().cloned().collect();
        let Placement { salvages, by_group, has_diverged, .. } = Placement::new(&mut plan);
        let Plan { updates, seals, last_ids, mut report, .. } = plan;

        // Once the rows match the bucket, a repetition finds nothing missing.
        notes::merge_losses(self, &mut report).await?;
        report.has_diverged = notes::merge_divergence(self, has_diverged).await?;
        let new_groups = last_ids.keys().filter(|group| !known_groups.contains(*group));
        report.rebuilt = self.merge_rebuilt(new_groups.cloned().collect()).await?;
        report.rebuilt.retain(|group| last_ids.contains_key(group));

        // A row that ends before a gap hides the later entries from a repetition, so those entries are copied first.
        for stage in [salvages, by_group] {
            let stored = stream::iter(stage.into_values()).map(|additions| self.add_all(additions, store));
            let counts: Vec<_> = stored.buffer_unordered(PARALLEL_GROUPS).try_collect().await?;
            report.entries += counts.iter().sum::<i64>().cast_unsigned();
        }
        // The copies may have found damaged entries.
        notes::merge_losses(self, &mut report).await?;
        self.kv.apply(updates).await?;

        // The seals go last, because a ledger in committed objects counts as deleted if it has no row.
        self.kv.apply(seals).await?;
        Ok((report, last_ids.into_keys().collect()))
    }

    /// Records that etcd did not know the groups `new`. Returns them in order, with those of earlier attempts.
    pub(crate) async fn merge_rebuilt(&self, new: Vec<String>) -> Result<Vec<String>, Failure> {
        notes::merge_rebuilt(self, new).await
    }

    /// Returns the IDs of the ledgers that any attempt has copied entries to.
    pub(crate) async fn copied_ledgers(&self) -> Result<BTreeSet<i64>, Failure> {
        notes::copies(self).await
    }

    /// Gives each ledger in `groups` another group, after it has recorded the `losses` that describe this.
    pub(crate) async fn regroup(
        &self,
        groups: BTreeMap<i64, String>,
        losses: &[String],
    ) -> Result<(), Failure> {
        for loss in losses {
            notes::add_loss(self, loss).await?;
        }

        for (ledger, group) in groups {
            let stored = self.row(ledger).await?;
            self.kv.txn(Txn::always(stored.row.move_to(group, &stored.unknown))).await?;
        }
        Ok(())
    }

    /// Stores the additions of one group, in order. Returns the number of their entries.
    async fn add_all(&self, additions: Vec<Addition>, store: &dyn LogStorage) -> Result<i64, Failure> {
        let mut entries = 0;
        for Addition { row, copy_from, .. } in additions {
            if let Some(first) = copy_from {
                entries += copy::copy_entries(self, store, &row, first).await?;
            } else {
                self.kv.apply(row.put(&[])).await?;
                entries += row.end.map_or(0, |end| end.entries);
            }
        }
        Ok(entries)
    }
}
