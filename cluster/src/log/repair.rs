//! Makes the rows in etcd describe what the bucket has, after etcd has been restored from an earlier state.
//!
//! No broker may run. Each step can be repeated, and all writers are sealed at the end, so that their objects
//! count as committed from then on. Until the repair has succeeded, keys under [`NOTES`] record which ledgers it has
//! copied and what is lost, because a repetition could not find that out.

mod plan;
mod survey;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use folio_ledger::storage::{Append, LogStorage, StoreError};
use folio_ledger::{RepairReport, ask};
use folio_sync::Mutex;
use futures_util::{StreamExt, TryStreamExt, stream};

use self::plan::{Addition, Plan};
use self::survey::Survey;
use super::Log;
use super::backup::load_newest;
use super::collect::{Failure, alive_writers, writers};
use super::deleted::DeletedTags;
use super::names::{HEADS, LEDGERS, SEALED, WriterId, encode_head};
use super::outage::Backoff;
use super::reader::{Fault, View};
use super::row::{Row, StoredRow, head_of};
use super::seal::list_objects;
use crate::kv::{KeyValue, Op};

pub(crate) const NOTES: &str = "repair/";
/// Followed by the writer and the tag of a ledger. The value is the ID of its copy.
const COPIES: &str = "repair/copy/";
/// Followed by a description.
const LOSSES: &str = "repair/lost/";

const PARALLEL_GROUPS: usize = 16;
/// The limits at which the entries that are being copied are appended.
const COPY_BYTES: usize = 4 << 20;
const COPY_ENTRIES: usize = 50_000;

impl Log {
    /// Stores the keys of the newest copy in the bucket. Returns its time in Unix seconds, if there is one.
    pub(crate) async fn restore_copy(&self) -> Result<Option<u64>, Failure> {
        let Some(copy) = load_newest(self).await? else { return Ok(None) };
        let mut operations = Vec::new();
        for (key, value) in copy.keys {
            if key.starts_with(LEDGERS) {
                let stored = StoredRow::decode(&KeyValue { key, value, revision: 0, lease: None })?;
                operations.extend(stored.row.put(&stored.unknown));
            } else {
                operations.push(Op::Put(key, value, None));
            }
        }
        self.kv.apply(operations).await?;
        Ok(Some(copy.unix_seconds))
    }

    /// Returns `true` if the newest copy in the bucket is from after etcd's `revision`.
    pub(crate) async fn has_newer_copy(&self, revision: i64) -> Result<bool, Failure> {
        Ok(load_newest(self).await?.is_some_and(|copy| copy.revision > revision))
    }

    /// Deletes the copies that an earlier attempt has left unfinished. Returns the notes of the others.
    async fn finished_copies(&self) -> Result<BTreeSet<String>, Failure> {
        let mut finished = BTreeSet::new();
        for note in self.kv.scan(COPIES, false).await? {
            let mut undo = match self.row(head_of(&note)?.cast_signed()).await {
                Ok(StoredRow { row, .. }) if row.end.is_some() && row.cut.is_none() => {
                    finished.insert(note.key);
                    continue;
                }
                Ok(StoredRow { row, .. }) => {
                    // Otherwise its uncommitted objects would be restored.
                    let mut deleted = DeletedTags::default();
                    deleted.insert(row.tag);
                    deleted.store(self, row.writer()).await?;
                    row.delete()
                }
                Err(StoreError::NoSuchLedger(_)) => Vec::new(),
                Err(error) => return Err(error.into()),
            };
            undo.push(Op::Delete(note.key));
            self.kv.apply(undo).await?;
        }
        Ok(finished)
    }

    /// Stores the losses of `report`, and adds those that only an earlier attempt has found.
    async fn remember_losses(&self, report: &mut RepairReport) -> Result<(), Failure> {
        let entries = report.lost_entries.iter();
        let entries =
            entries.map(|(name, ids)| format!("entries {} to {} of {name:?}", ids.start(), ids.end()));
        let keys: BTreeSet<_> =
            entries.chain(report.other_losses.clone()).map(|loss| format!("{LOSSES}{loss}")).collect();
        let earlier = self.kv.scan(LOSSES, true).await?.into_iter().filter(|note| !keys.contains(&note.key));
        report.other_losses.extend(earlier.map(|note| note.key[LOSSES.len()..].to_owned()));
        Ok(self.kv.apply(keys.into_iter().map(|key| Op::Put(key, Bytes::new(), None))).await?)
    }

    /// Compares the bucket with etcd. `progress` gets the number of spans that are done, and their total.
    pub(crate) async fn plan_repair(
        &self,
        progress: &(dyn Fn(usize, usize) + Sync),
    ) -> Result<Plan, Failure> {
        let folders = self.objects.list("").await?;
        let mut departed: BTreeSet<_> = folders.iter().filter_map(|name| WriterId::parse(name)).collect();
        departed.extend([writers(self, HEADS).await?, writers(self, SEALED).await?].concat());
        let (alive, mut surveys) = (alive_writers(self).await?, Vec::new());
        for writer in departed.into_iter().filter(|writer| !alive.contains_key(writer)) {
            let mut head = 0;
            for key in [writer.head_key(), writer.sealed_key(), writer.retired_key()] {
                head = self.kv.get(&key).await?.as_ref().map_or(Ok(head), head_of)?;
            }
            let objects = list_objects(self, writer).await?.into_iter().collect();
            surveys.push(Survey { log: self, writer, head, objects });
        }
        let (total, done) = (surveys.iter().map(|survey| survey.spans().len()).sum(), Mutex::new(0));
        let mut plan = Plan { copied: self.finished_copies().await?, ..Plan::default() };
        for survey in surveys {
            let count_span = || {
                let mut done = done.lock();
                *done += 1;
                progress(*done, total);
            };
            plan.add_writer(&survey, survey.run(&count_span).await?).await?;
        }
        Ok(plan)
    }

    /// Applies `plan`, with `store` as this log's interface. Returns the report, and the names of all groups.
    pub(crate) async fn apply_repair(
        &self,
        plan: Plan,
        store: &dyn LogStorage,
    ) -> Result<(RepairReport, BTreeSet<String>), Failure> {
        let Plan { updates, additions, seals, mut groups, mut used_ids, copied, mut report, .. } = plan;
        let mut next_id = additions
            .values()
            .flatten()
            .map(|added| added.row.ledger)
            .chain(used_ids.last().copied())
            .max()
            .unwrap_or(0);
        let mut by_group = BTreeMap::<_, Vec<_>>::new();
        let mut salvages = Vec::new();
        for (group, mut additions) in additions {
            additions.retain(|added| added.copy_from.is_none() || !copied.contains(&copy_note(&added.row)));
            additions.sort_by_key(|added| added.row.ledger);
            for mut added in additions {
                let last = groups.get(&group).copied().unwrap_or(-1);
                // A topic's ledgers are read in the order of their IDs, which brokers may have used again.
                if added.copy_from.is_some()
                    || group.is_empty()
                    || added.row.ledger <= last
                    || !used_ids.insert(added.row.ledger)
                {
                    next_id += 1;
                    added.row.ledger = next_id;
                }
                if group.is_empty() {
                    let name = format!("lost+found-{next_id}");
                    let source = if added.row.group.is_empty() {
                        "an unknown topic".to_owned()
                    } else {
                        format!("{:?}", added.row.group)
                    };
                    report
                        .other_losses
                        .push(format!("the place of some entries of {source}; they are now in {name:?}"));
                    added.row.group = name;
                }
                let last = groups.entry(added.row.group.clone()).or_insert(-1);
                if !added.may_be_debris {
                    *last = added.row.ledger;
                }
                if group.is_empty() && added.copy_from.is_some() {
                    salvages.push(vec![added]);
                } else {
                    by_group.entry(added.row.group.clone()).or_default().push(added);
                }
            }
        }
        self.remember_losses(&mut report).await?;
        // A row that ends before a gap hides what follows it from a repetition, so that is copied first.
        for stage in [salvages, by_group.into_values().collect()] {
            let stored = stream::iter(stage).map(|additions| self.add_all(additions, store));
            let sizes: Vec<_> = stored.buffer_unordered(PARALLEL_GROUPS).try_collect().await?;
            report.entries += sizes.iter().sum::<i64>().cast_unsigned();
        }
        self.kv.apply(updates).await?;
        self.kv.apply(seals).await?;
        Ok((report, groups.into_keys().collect()))
    }

    /// Stores the additions of one group, in order. Returns their number of entries.
    async fn add_all(&self, additions: Vec<Addition>, store: &dyn LogStorage) -> Result<i64, Failure> {
        let mut total = 0;
        for Addition { row, copy_from, .. } in additions {
            total += match copy_from {
                Some(first) => self.copy(&row, first, store).await?,
                None => self.kv.apply(row.put(&[])).await.map(|()| row.end.map_or(0, |end| end.entries))?,
            };
        }
        Ok(total)
    }

    /// Copies the intact entries from `first` on to a new ledger with the ID of `row`, and returns their number.
    async fn copy(&self, row: &Row, first: i64, store: &dyn LogStorage) -> Result<i64, Failure> {
        let view = View { writer: row.writer(), tag: row.tag, extent: row.end.unwrap_or_default() };
        let (ledger, epoch) = (row.ledger, row.epoch);
        self.kv.apply([Op::Put(copy_note(row), encode_head(ledger.cast_unsigned()), None)]).await?;
        ask(|done| store.create(&row.group, ledger, epoch, done)).await?;
        let (mut batch, mut bytes) = (Append { ledger, epoch, first: 0, entries: Vec::new() }, 0);
        for span in view.extent.spans() {
            let Some(table) = if_intact(self.reader.span_table(view.writer, span).await)? else { continue };
            let slices = table.section(row.tag).map(|section| section.slices.clone()).unwrap_or_default();
            for slice in slices.into_iter().filter(|slice| slice.end() > first) {
                let entries = if_intact(self.reader.entries(view, span, slice).await)?.unwrap_or_default();
                let skipped = usize::try_from(first - slice.first).unwrap_or(0);
                for entry in entries.get(skipped..).unwrap_or_default() {
                    if bytes + entry.len() > COPY_BYTES || batch.entries.len() == COPY_ENTRIES {
                        append(store, &mut batch).await?;
                        bytes = 0;
                    }
                    bytes += entry.len();
                    batch.entries.push(Bytes::clone(entry));
                }
            }
        }
        append(store, &mut batch).await?;
        Ok(ask(|done| store.close(ledger, epoch, done)).await? + 1)
    }
}

fn copy_note(source: &Row) -> String {
    format!("{COPIES}{}/{:016x}", source.writer(), source.tag)
}

fn if_intact<T>(read: Result<T, Fault>) -> Result<Option<T>, Fault> {
    match read {
        Err(Fault::Missing(_) | Fault::Corrupt(_)) => Ok(None),
        read => read.map(Some),
    }
}

/// Appends the entries of `batch`, if it has any, and leaves it empty and ready for the next ones.
async fn append(store: &dyn LogStorage, batch: &mut Append) -> Result<(), StoreError> {
    let mut backoff = Backoff::default();
    while !batch.entries.is_empty() {
        match ask(|done| store.append(batch.clone(), done)).await {
            Err(StoreError::Busy) => backoff.wait().await,
            appended => (batch.first, batch.entries) = (appended?.last + 1, Vec::new()),
        }
    }
    Ok(())
}
