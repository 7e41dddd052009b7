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
use super::writer::Writer;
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
    progress: BTreeMap<WriterId, Progress>,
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
        let Some(own) = log.current_writer() else { return Ok(()) };
        let alive = writers(log, ALIVE).await?;
        let is_assigned = |writer: &WriterId| {
            let rank = alive.iter().position(|alive| *alive == own.id);
            !alive.contains(writer) && rank.is_some_and(|rank| writer.0 % alive.len() as u64 == rank as u64)
        };
        let mut assigned = writers(log, HEADS).await?;
        assigned.retain(|writer| *writer == own.id || is_assigned(writer));
        self.progress.retain(|writer, _| assigned.contains(writer));
        // One writer's damaged objects must not keep the others from being collected.
        let mut result = Ok(());
        for writer in assigned {
            result = result.and(self.collect_writer(log, writer, &own).await);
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

    async fn collect_writer(&mut self, log: &Log, writer: WriterId, own: &Writer) -> Result<(), Failure> {
        let closing = if writer == own.id { own.closing() } else { Vec::new() };
        let mut reply = log.kv.txn(Txn::always(vec![Op::Get(writer.head_key())])).await?;
        let Some(stored_head) = reply.take_one(0) else { return Ok(()) };
        let (mut rows, mut result) = (Rows::new(), Ok(()));
        for stored in log.kv.scan_at(&writer.rows_prefix(), false, reply.revision).await? {
            let stored = StoredRow::decode(&stored)?;
            let mut row = stored.row.clone();
            if row.cut.is_some() && row.end.is_none() {
                match log.finish_recovery(stored).await {
                    Ok(end) => row.end = Some(end),
                    Err(StoreError::NoSuchLedger(_)) => continue,
                    Err(error @ StoreError::Damaged(_)) => result = Err(error.into()),
                    Err(error) => return Err(error.into()),
                }
            }
            rows.insert(row.tag, row);
        }
        // These closes have succeeded, although their replies were lost.
        for tag in closing.into_iter().filter(|tag| rows.get(tag).is_none_or(|row| row.end.is_some())) {
            own.forget(tag);
        }
        if rows.is_empty() && writer != own.id {
            return Ok(retire(log, writer, stored_head).await?);
        }
        let progress = self.progress.entry(writer).or_default();
        result.and(progress.advance(log, writer, head_of(&stored_head)?, &rows).await)
    }
}

/// How far the spans of one writer have been collected.
#[derive(Default)]
struct Progress {
    examined: Examined,
    /// The spans that have changed, and have not been collected since.
    pending: BTreeSet<u64>,
}

impl Progress {
    async fn advance(&mut self, log: &Log, writer: WriterId, head: u64, rows: &Rows) -> Result<(), Failure> {
        let now = Examined::new(head, rows);
        let changes = self.examined.changes(&now);
        if changes.is_empty() && self.pending.is_empty() {
            self.examined = now;
            return Ok(());
        }
        let listed = log.objects.list(&writer.spans_folder()).await?;
        let listed: BTreeSet<_> = listed.iter().filter_map(|name| ObjectName::parse(name)).collect();
        let spans = listed.iter().filter(|name| name.is_below(head)).filter_map(|name| match *name {
            ObjectName::Index(span) | ObjectName::Pack(span) => Some(span),
            ObjectName::Data(_) => None,
        });
        let is_due =
            |span: &u64| self.pending.contains(span) || changes.iter().any(|spans| spans.contains(span));
        self.pending = spans.filter(is_due).collect();
        self.examined = now;
        // A recovery that could not be finished still needs the span of its cut, and the index before that.
        let cuts = rows.values().filter(|row| row.end.is_none()).filter_map(|row| row.cut.map(span_of));
        let kept = cuts.flat_map(|span| [span.saturating_sub(1), span]).collect();
        let mut result = Ok(());
        for span in &self.pending - &kept {
            match collect_span(log, writer, span, span + 1 == span_of(head), &listed, rows).await {
                Ok(()) => _ = self.pending.remove(&span),
                // Either another collector was faster, or the span is damaged. The others are unaffected.
                Err(error @ Failure::Object(Fault::Missing(_) | Fault::Corrupt(_))) => result = Err(error),
                Err(error) => return Err(error),
            }
        }
        result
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
