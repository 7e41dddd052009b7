//! Collects one writer's spans, at a cost that follows the changes of its ledgers.
//!
//! The rows are read once. After that, the *change* that is stored with each close and deletion says which spans
//! may have gained garbage. A change stays in etcd until those spans are done, and the writer's *mark* counts the
//! spans that have been examined at least once, so another collector continues where this one has stopped.
//!
//! An outdated row only keeps garbage longer, with one exception: a recovery needs the span of its cut. The own
//! writer reads every cut before it ends that span, and a departed writer's rows are read in full until it is sealed.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use folio_ledger::storage::StoreError;
use tokio::time::Instant;

use super::Log;
use super::collect::Failure;
use super::deleted::{CollectedSpans, DeletedTags};
use super::names::{ObjectName, SPAN_OBJECTS, WriterId, decode_head, encode_head, span_of};
use super::pack::{Outcome, Span, SpanObjects};
use super::reader::Fault;
use super::retire::retire;
use super::row::{Change, Row, StoredRow, head_of};
use super::seal::{Sealing, is_ahead_of_etcd, seal};
use super::table::Table;
use super::usage::Usage;
use super::writer::Writer;
use crate::kv::{Compare, KeyValue, KvError, MAX_OPERATIONS, Op, Txn};

/// How long a writer must be seen without its lease before it is sealed. A live one soon gets a new lease.
const SEAL_DELAY: Duration = Duration::from_secs(10);
/// The number of new spans above which a listing is cheaper than looking for each.
const MAX_UNLISTED_SPANS: u64 = 64;

/// What etcd says about a writer at one revision.
struct Status {
    /// The writer's head, or the record of its sealing.
    key: KeyValue,
    head: u64,
    is_sealed: bool,
    mark: u64,
    revision: i64,
}

impl Status {
    async fn read(
        log: &Log,
        writer: WriterId,
        tags: &[u64],
    ) -> Result<Option<(Self, Vec<StoredRow>)>, Failure> {
        let keys = [writer.head_key(), writer.sealed_key(), writer.mark_key()];
        let reads = keys.into_iter().chain(tags.iter().map(|tag| writer.row_key(*tag))).map(Op::Get);
        let mut reply = log.kv.txn(Txn::always(reads.collect())).await?;
        let (head, sealed) = (reply.take_one(0), reply.take_one(1));
        let (is_sealed, Some(key)) = (head.is_none(), head.or(sealed)) else { return Ok(None) };
        let mark = reply.take_one(2).and_then(|mark| decode_head(&mark.value)).unwrap_or(0);
        let rows = reply.results.iter().flatten().map(StoredRow::decode).collect::<Result<_, _>>()?;
        Ok(Some((Self { head: head_of(&key)?, key, is_sealed, mark, revision: reply.revision }, rows)))
    }

    /// Returns the number of spans that get no more objects.
    const fn spans(&self) -> u64 {
        if self.is_sealed { self.head.div_ceil(SPAN_OBJECTS) } else { span_of(self.head) }
    }
}

pub(super) struct Progress {
    writer: WriterId,
    first_seen_at: Instant,
    needs_scan: bool,
    /// Whether to look for spans that no row needs, because an earlier release records no changes.
    needs_listing: bool,
    /// Whether the bucket has more of the writer than etcd has committed.
    is_ahead_of_etcd: bool,
    /// The spans that each ledger needs, by tag.
    needed: BTreeMap<u64, Range<u64>>,
    /// The spans whose tags were all created before the last scan.
    scanned_spans: u64,
    /// The tags that may be cut but not closed.
    recovering: BTreeSet<u64>,
    /// The spans that have been due at least once, or `None` before the mark has been read.
    seen_spans: Option<u64>,
    due: BTreeSet<u64>,
    /// Those of them that have never been examined.
    new: BTreeSet<u64>,
    usage: BTreeMap<u64, Usage>,
    /// The size of each span that is worth packing, but has not been for lack of credit.
    fragmented: BTreeMap<u64, u64>,
    deleted: DeletedTags,
    collected: CollectedSpans,
}

impl Progress {
    pub(super) fn new(writer: WriterId) -> Self {
        Self {
            writer,
            first_seen_at: Instant::now(),
            needs_scan: true,
            needs_listing: true,
            is_ahead_of_etcd: false,
            needed: BTreeMap::new(),
            scanned_spans: 0,
            recovering: BTreeSet::new(),
            seen_spans: None,
            due: BTreeSet::new(),
            new: BTreeSet::new(),
            usage: BTreeMap::new(),
            fragmented: BTreeMap::new(),
            deleted: DeletedTags::default(),
            collected: CollectedSpans::default(),
        }
    }

    pub(super) const fn request_scan(&mut self) {
        (self.needs_scan, self.needs_listing) = (true, true);
    }

    /// Collects the writer's garbage. `own` is the writer if it runs in this process.
    pub(super) async fn collect(
        &mut self,
        log: &Log,
        own: Option<&Writer>,
        credit: &mut u64,
    ) -> Result<(), Failure> {
        let Some(mut status) = self.follow_rows(log, own).await? else { return Ok(()) };
        let (kept, result) = self.finish_recoveries(log, own).await?;
        let changes = log.kv.scan(&self.writer.changes_prefix(), false).await?;
        let changes: Vec<_> = changes.iter().map(Change::decode).collect::<Result<_, _>>()?;
        let changes: Vec<_> = changes.into_iter().map(|change| self.apply(change)).collect();
        if own.is_none() && self.needed.is_empty() {
            // The retirement deletes the changes, but the debris of their ledgers stays.
            self.store_deleted(log, own, &status).await?;

            // Otherwise a row has been created since the scan, or the writer is back.
            self.needs_scan |= !retire(log, self.writer, status.key).await?;
            return Ok(());
        }
        if own.is_none() && !status.is_sealed && kept.is_empty() && self.try_seal(log, &status).await? {
            let Some(sealed) = self.follow_rows(log, None).await? else { return Ok(()) };
            status = sealed;
        }
        self.add_new_spans(log, &status).await?;
        self.store_deleted(log, own, &status).await?;
        let result = result.and(self.examine_due(log, &status, &kept, credit).await);
        self.store_progress(log, &status, changes).await?;
        result
    }

    /// Records the tags of the deleted ledgers in the bucket, unless etcd is known to be outdated.
    async fn store_deleted(
        &mut self,
        log: &Log,
        own: Option<&Writer>,
        status: &Status,
    ) -> Result<(), Failure> {
        if own.is_none() && !status.is_sealed && !self.deleted.is_empty() && !self.is_ahead_of_etcd {
            self.is_ahead_of_etcd = is_ahead_of_etcd(log, self.writer, status.head).await?;
        }
        // A ledger that an outdated etcd has deleted may have newer entries, which a repair must restore.
        if !self.is_ahead_of_etcd {
            self.deleted.store(log, self.writer).await?;
        }
        Ok(())
    }

    /// Reads the writer's status, and the rows if no change will tell of them. Returns `None` if it is retired.
    async fn follow_rows(&mut self, log: &Log, own: Option<&Writer>) -> Result<Option<Status>, Failure> {
        let known_head = own.map_or(u64::MAX, |own| {
            let (head, fenced) = own.take_fenced();
            self.recovering.extend(fenced.into_iter().chain(own.closing()));
            head
        });
        let Some((mut status, _)) = Status::read(log, self.writer, &[]).await? else { return Ok(None) };
        if !status.is_sealed {
            status.head = status.head.min(known_head);
        }
        self.seen_spans.get_or_insert(status.mark.min(status.spans()));
        let is_departed = own.is_none() && !status.is_sealed;
        if self.needs_scan || is_departed {
            let mut needed = BTreeMap::new();
            for stored in log.kv.scan_at(&self.writer.rows_prefix(), false, status.revision).await? {
                let row = StoredRow::decode(&stored)?.row;
                self.recovering.extend((row.cut.is_some() && row.end.is_none()).then_some(row.tag));
                needed.insert(row.tag, row.needed_spans());
            }
            for (tag, before) in std::mem::take(&mut self.needed) {
                match needed.get(&tag) {
                    Some(now) => self.release(now.end.max(before.start)..before.end, None),
                    None => self.release(before, Some(tag)),
                }
            }
            // Until a departed writer is sealed, it can resume and create rows.
            (self.needed, self.scanned_spans, self.needs_scan) = (needed, status.spans(), is_departed);
        }
        Ok(Some(status))
    }

    /// Returns the rows that exist of `tags`. Fails unless etcd has committed `spans` at that time.
    async fn rows(&self, log: &Log, tags: &[u64], spans: u64) -> Result<Vec<StoredRow>, Failure> {
        let mut rows = Vec::new();
        for tags in tags.chunks(MAX_OPERATIONS / 2) {
            match Status::read(log, self.writer, tags).await? {
                Some((status, found)) if status.spans() >= spans => rows.extend(found),
                _ => {
                    return Err(KvError::Unavailable("it has returned to an earlier state".to_owned()).into());
                }
            }
        }
        Ok(rows)
    }

    /// Closes the ledgers that are cut. Returns the spans that the remaining recoveries need, and their error.
    async fn finish_recoveries(
        &mut self,
        log: &Log,
        own: Option<&Writer>,
    ) -> Result<(BTreeSet<u64>, Result<(), Failure>), Failure> {
        let (tags, mut kept, mut result) =
            (self.recovering.iter().copied().collect::<Vec<_>>(), BTreeSet::new(), Ok(()));
        let mut ended = self.recovering.clone();
        for stored in self.rows(log, &tags, 0).await? {
            let Row { tag, cut, end, .. } = stored.row;
            match cut.filter(|_| end.is_none()) {
                None if end.is_none() => _ = (ended.remove(&tag), self.recovering.remove(&tag)),
                None => {}
                Some(cut) => match log.finish_recovery(stored).await {
                    Ok(_) | Err(StoreError::NoSuchLedger(_)) => {}
                    Err(error @ StoreError::Damaged(_)) => {
                        ended.remove(&tag);
                        kept.extend([span_of(cut).saturating_sub(1), span_of(cut)]);
                        result = Err(error.into());
                    }
                    Err(error) => return Err(error.into()),
                },
            }
        }
        self.recovering.retain(|tag| !ended.contains(tag));
        // These closes have succeeded, although their replies were lost.
        if let Some(own) = own {
            own.closing().into_iter().filter(|tag| ended.contains(tag)).for_each(|tag| own.forget(tag));
        }
        Ok((kept, result))
    }

    async fn try_seal(&mut self, log: &Log, status: &Status) -> Result<bool, Failure> {
        if self.is_ahead_of_etcd || self.first_seen_at.elapsed() < SEAL_DELAY {
            return Ok(false);
        }
        let sealing = seal(log, self.writer, &status.key).await?;
        self.is_ahead_of_etcd = sealing == Sealing::AheadOfEtcd;
        Ok(sealing == Sealing::Sealed)
    }

    /// Applies a change. Returns its key, and the spans that it concerns.
    fn apply(&mut self, Change { key, row, is_deleted }: Change) -> (String, Range<u64>) {
        let (needed, tag) = (row.needed_spans(), row.tag);
        let released = if is_deleted {
            self.needed.remove(&tag);
            // A ledger that is deleted while it is open is cut at the same time.
            needed.start..needed.end.min(row.cut.map_or(u64::MAX, |cut| span_of(cut) + 1))
        } else {
            self.needed.entry(tag).and_modify(|spans| *spans = needed.clone());
            needed.end..u64::MAX
        };
        // Even an empty ledger can have debris after its cut.
        if is_deleted && (!released.is_empty() || row.cut.is_some()) {
            self.deleted.insert(tag);
        }
        self.release(released.clone(), is_deleted.then_some(tag));
        (key, released)
    }

    /// Records that a ledger no longer needs `spans`, because it was closed before them or has been `deleted`.
    fn release(&mut self, spans: Range<u64>, deleted: Option<u64>) {
        for span in spans.start..spans.end.min(self.seen_spans.unwrap_or(0)) {
            if self.usage.get_mut(&span).is_none_or(|usage| usage.release(deleted)) {
                self.due.insert(span);
            }
        }
    }

    async fn add_new_spans(&mut self, log: &Log, status: &Status) -> Result<(), Failure> {
        let seen = self.seen_spans.unwrap_or(0);
        let mut new: BTreeSet<_> = (seen..status.spans()).collect();
        if new.len() as u64 > MAX_UNLISTED_SPANS || self.needs_listing && seen > 0 {
            let listed = log.objects.list(&self.writer.spans_folder()).await?;
            let mut listed: BTreeSet<_> =
                listed.iter().filter_map(|name| Some(ObjectName::parse(name)?.span())).collect();
            new.retain(|span| listed.contains(span) || *span == span_of(status.head));
            for spans in self.needed.values().filter(|spans| !spans.is_empty()) {
                while let Some(&span) = listed.range(spans.clone()).next() {
                    listed.remove(&span);
                }
            }
            self.due.extend(listed.range(..seen));
        }
        self.needs_listing = false;
        // The previous newest span was kept for recoveries.
        let previous = seen.checked_sub(1).filter(|_| !new.is_empty());
        self.due.extend(previous.filter(|span| self.usage.get(span).is_none_or(Usage::is_unused)));
        self.due.extend(&new);
        self.new.append(&mut new);
        self.seen_spans = Some(seen.max(status.spans()));
        Ok(())
    }

    async fn examine_due(
        &mut self,
        log: &Log,
        status: &Status,
        kept: &BTreeSet<u64>,
        credit: &mut u64,
    ) -> Result<(), Failure> {
        // The smallest spans save the most requests for their cost.
        let (mut fragmented, mut left) = (self.fragmented.iter().collect::<Vec<_>>(), Some(*credit));
        fragmented.sort_unstable_by_key(|(_, bytes)| **bytes);
        let affordable = fragmented.into_iter().take_while(|(_, bytes)| {
            left = left.and_then(|left| left.checked_sub(**bytes));
            left.is_some()
        });
        let mut spans: BTreeSet<_> = affordable.map(|(span, _)| *span).collect();
        spans.extend(&self.due);
        let mut result = Ok(());
        let mut garbage = Vec::new();
        // Newest first, because a takeover reads those.
        for span in spans.into_iter().rev().filter(|span| !kept.contains(span) && *span < status.spans()) {
            self.fragmented.remove(&span);
            match self.examine(log, status, span, credit).await {
                Ok(Some(objects)) => garbage.push(objects),
                Ok(None) => self.finish(span),
                // Either another collector was faster, or the span is damaged. The others are unaffected.
                Err(error @ Failure::Object(Fault::Missing(_) | Fault::Corrupt(_))) => result = Err(error),
                Err(error) => {
                    result = Err(error);
                    break;
                }
            }
        }
        self.delete_garbage(log, &garbage).await?;
        result
    }

    async fn delete_garbage(&mut self, log: &Log, garbage: &[SpanObjects]) -> Result<(), Failure> {
        if garbage.is_empty() {
            return Ok(());
        }

        // The record goes first, because a repair takes a span that is missing without one for lost.
        for objects in garbage {
            self.collected.insert(objects.span);
        }
        self.collected.store(log, self.writer).await?;

        for objects in garbage {
            objects.delete(log).await?;
            self.usage.remove(&objects.span);
            self.finish(objects.span);
        }
        Ok(())
    }

    fn finish(&mut self, span: u64) {
        self.due.remove(&span);
        self.new.remove(&span);
    }

    /// Collects the span `number`. Returns its objects if all of them are garbage.
    async fn examine(
        &mut self,
        log: &Log,
        status: &Status,
        number: u64,
        credit: &mut u64,
    ) -> Result<Option<SpanObjects>, Failure> {
        let is_unfinished = number == span_of(status.head) && status.mark <= number;
        let loaded = Span::load(log, self.writer, number, is_unfinished.then_some(status.head)).await?;
        let Some(span) = loaded else {
            self.usage.remove(&number);
            return Ok(None);
        };
        if number >= self.scanned_spans && !self.usage.contains_key(&number) {
            self.learn_tags(log, span.table(), number).await?;
        }
        // Without its pack, an unfinished span would look damaged until the mark has passed it.
        let is_newest = is_unfinished || !status.is_sealed && number + 1 == status.spans();
        match span.collect(log, &self.needed, is_newest, credit).await? {
            Outcome::Garbage(objects) => Ok(Some(objects)),
            Outcome::Kept { usage, fragmented_bytes } => {
                self.usage.insert(number, usage);
                self.fragmented.extend(fragmented_bytes.map(|bytes| (number, bytes)));
                Ok(None)
            }
        }
    }

    /// Reads the rows of the ledgers in the table of `span` that may have been created after the last scan.
    async fn learn_tags(&mut self, log: &Log, table: &Table, span: u64) -> Result<(), Failure> {
        let tags = table.sections.iter().map(|section| section.tag);
        let unknown: Vec<_> = tags.filter(|tag| !self.needed.contains_key(tag)).collect();
        let rows = self.rows(log, &unknown, span + 1).await?;
        self.needed.extend(rows.iter().map(|stored| (stored.row.tag, stored.row.needed_spans())));
        Ok(())
    }

    /// Advances the mark, and deletes the changes whose spans are done.
    async fn store_progress(
        &self,
        log: &Log,
        status: &Status,
        changes: Vec<(String, Range<u64>)>,
    ) -> Result<(), KvError> {
        let mark = self.new.first().copied().or(self.seen_spans).unwrap_or(0);
        if mark > status.mark {
            let when = vec![Compare::Exists(status.key.key.clone())];
            let then = vec![Op::Put(self.writer.mark_key(), encode_head(mark), None)];
            log.kv.txn(Txn { when, then, otherwise: Vec::new() }).await?;
        }
        let is_done = |spans: &Range<u64>| spans.is_empty() || self.due.range(spans.clone()).next().is_none();
        let done: Vec<_> =
            changes.into_iter().filter(|(_, spans)| is_done(spans)).map(|(key, _)| Op::Delete(key)).collect();
        log.kv.apply(done).await
    }
}
