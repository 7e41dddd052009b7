//! Frees the objects of deleted ledgers.
//!
//! An object is deleted only if etcd has committed it and no longer has a row for its entries. Objects that
//! etcd does not know are never touched. Collectors need no lock, because a deleted tag never comes back.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use folio_ledger::storage::StoreError;
use tokio::time::sleep;

use super::Log;
use super::names::{ALIVE, HEADS, ObjectName, RETIRED, WriterId, span_of};
use super::outage::Outage;
use super::pack::{Rows, collect_span};
use super::reader::Fault;
use super::retire::{Retired, retire};
use super::row::{Row, StoredRow, head_of};
use crate::kv::{KvError, Op, Txn};
use crate::objects::ObjectError;

#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    #[error(transparent)]
    Etcd(#[from] KvError),
    #[error(transparent)]
    Bucket(#[from] ObjectError),
    #[error(transparent)]
    Object(#[from] Fault),
    #[error(transparent)]
    Ledger(#[from] StoreError),
}

/// Collects garbage at the configured interval, forever.
pub(super) async fn run(log: &Log) {
    let (mut collector, outage) = (Collector::default(), Outage::new("garbage collection"));
    loop {
        sleep(log.options.collect_interval).await;
        match collector.collect(log).await {
            Ok(()) => outage.succeeded(),
            Err(error) => outage.failed(&error),
        }
    }
}

/// What was known about a writer when its spans were last examined.
#[derive(Default)]
struct Examined {
    /// The number of spans that had ended.
    spans: u64,
    /// The spans that each ledger needed, by tag.
    needed: BTreeMap<u64, Range<u64>>,
}

impl Examined {
    fn new(head: u64, rows: &Rows) -> Self {
        let needed = |row: &Row| row.end.map_or(span_of(row.start)..u64::MAX, |end| end.spans());
        Self { spans: span_of(head), needed: rows.iter().map(|(tag, row)| (*tag, needed(row))).collect() }
    }

    /// Returns the ranges of spans that may have gained garbage between `self` and `now`.
    fn changes(&self, now: &Self) -> Vec<Range<u64>> {
        let mut changes = Vec::new();
        if now.spans != self.spans {
            // The previous newest span can be deleted now.
            changes.push(self.spans.saturating_sub(1)..now.spans);
        }
        for (tag, before) in &self.needed {
            match now.needed.get(tag) {
                None => changes.push(before.clone()),
                Some(needed) => changes.push(needed.end.max(before.start)..before.end),
            }
        }
        changes.retain(|spans| spans.start < spans.end.min(now.spans));
        changes
    }
}

#[derive(Default)]
struct Collector {
    examined: BTreeMap<WriterId, Examined>,
    retired: Retired,
    has_looked_for_strangers: bool,
}

pub(super) async fn writers(log: &Log, prefix: &str) -> Result<Vec<WriterId>, KvError> {
    let keys = log.kv.scan(prefix, true).await?;
    Ok(keys.iter().filter_map(|found| WriterId::parse(&found.key[prefix.len()..])).collect())
}

impl Collector {
    /// Collects for this process's writer, and for its share of the departed ones.
    async fn collect(&mut self, log: &Log) -> Result<(), Failure> {
        let Some(own) = log.current_writer().map(|writer| writer.id) else { return Ok(()) };
        let alive = writers(log, ALIVE).await?;
        let is_assigned = |writer: &WriterId| {
            let rank = alive.iter().position(|alive| *alive == own);
            !alive.contains(writer) && rank.is_some_and(|rank| writer.0 % alive.len() as u64 == rank as u64)
        };
        let mut assigned = writers(log, HEADS).await?;
        assigned.retain(|writer| *writer == own || is_assigned(writer));
        self.examined.retain(|writer, _| assigned.contains(writer));
        // One writer's damaged objects must not keep the others from being collected.
        let mut result = Ok(());
        for writer in assigned {
            result = result.and(self.collect_writer(log, writer, writer != own).await);
        }
        let mut retired = writers(log, RETIRED).await?;
        retired.retain(is_assigned);
        result = result.and(self.retired.purge(log, &retired).await);
        if !self.has_looked_for_strangers {
            warn_of_strangers(log).await?;
            self.has_looked_for_strangers = true;
        }
        result
    }

    async fn collect_writer(
        &mut self,
        log: &Log,
        writer: WriterId,
        has_departed: bool,
    ) -> Result<(), Failure> {
        let mut reply = log.kv.txn(Txn::always(vec![Op::Get(writer.head_key())])).await?;
        let Some(stored_head) = reply.take_one(0) else { return Ok(()) };
        let mut rows = Rows::new();
        for stored in log.kv.scan_at(&writer.rows_prefix(), false, reply.revision).await? {
            let stored = StoredRow::decode(&stored)?;
            let mut row = stored.row.clone();
            // A pending recovery reads objects that may hold nothing of its ledger.
            if row.cut.is_some() && row.end.is_none() {
                row.end = match log.finish_recovery(stored).await {
                    Err(StoreError::NoSuchLedger(_)) => continue,
                    end => Some(end?),
                };
            }
            rows.insert(row.tag, row);
        }
        if rows.is_empty() && has_departed {
            return Ok(retire(log, writer, stored_head).await?);
        }
        let now = Examined::new(head_of(&stored_head)?, &rows);
        let changes = self.examined.entry(writer).or_default().changes(&now);
        if !changes.is_empty() {
            let listed = log.objects.list(&writer.spans_folder()).await?;
            let listed: BTreeSet<_> = listed.iter().filter_map(|name| ObjectName::parse(name)).collect();
            let spans = listed.iter().filter_map(|name| match *name {
                ObjectName::Index(span) | ObjectName::Pack(span) => Some(span),
                ObjectName::Data(_) => None,
            });
            let has_changed =
                |span: &u64| *span < now.spans && changes.iter().any(|spans| spans.contains(span));
            let mut result = Ok(());
            for span in spans.filter(has_changed).collect::<BTreeSet<_>>() {
                match collect_span(log, writer, span, span + 1 == now.spans, &listed, &rows).await {
                    // Either another collector was faster, or the span is damaged. The others are unaffected.
                    Err(error @ Failure::Object(Fault::Missing(_) | Fault::Corrupt(_))) => {
                        result = Err(error);
                    }
                    collected => collected?,
                }
            }
            result?;
        }
        self.examined.insert(writer, now);
        Ok(())
    }
}

/// Warns if the bucket has objects of writers that etcd does not know.
async fn warn_of_strangers(log: &Log) -> Result<(), Failure> {
    // In this order, a writer that starts or retires meanwhile is still found in etcd.
    let folders = log.objects.list("").await?;
    let known = [writers(log, HEADS).await?, writers(log, RETIRED).await?].concat();
    let strangers =
        folders.iter().filter(|name| WriterId::parse(name).is_some_and(|id| !known.contains(&id)));
    let folders: Vec<_> = strangers.collect();
    if !folders.is_empty() {
        tracing::warn!(
            ?folders,
            "keeping objects that etcd does not know; it may have been restored from a backup"
        );
    }
    Ok(())
}
