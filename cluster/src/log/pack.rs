//! Deletes a span, or replaces it with a pack of the slices that are still needed, sorted by ledger.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};

use super::Log;
use super::collect::Failure;
use super::names::{ObjectName, SPAN_OBJECTS, WriterId, first_object_of};
use super::reader::{Fault, if_present};
use super::scratch::Scratch;
use super::table::{ObjectBuilder, SLICE_BYTES, Section, Slice, Table};
use super::usage::Usage;

/// The number of objects that are downloaded at a time for a pack.
const PARALLEL_SOURCES: usize = 4;

/// The bytes that are worth rewriting in order to save each later reader one GET.
const BYTES_PER_GET: u64 = 64 << 10;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    /// The writer was sealed before it ended the span, which has only data objects.
    Unfinished,
    Indexed,
    /// An interrupted collection, or a late upload, has left objects that the pack replaces.
    PackedWithLeftovers,
    Packed,
}

/// A span that gets no more objects.
pub(super) struct Span {
    writer: WriterId,
    number: u64,
    form: Form,
    table: Table,
}

/// The objects of a span.
pub(super) struct SpanObjects {
    writer: WriterId,
    pub(super) span: u64,
    form: Form,
    data_objects: u64,
}

impl SpanObjects {
    pub(super) async fn delete(&self, log: &Log) -> Result<(), Failure> {
        if self.form != Form::Packed {
            self.delete_unpacked(log).await?;
        }
        if self.form != Form::Indexed {
            log.objects.delete(vec![self.writer.object(ObjectName::Pack(self.span))]).await?;
        }
        Ok(())
    }

    /// Deletes the data objects and the index.
    async fn delete_unpacked(&self, log: &Log) -> Result<(), Failure> {
        let first = first_object_of(self.span);
        let data = first..first + self.data_objects.min(SPAN_OBJECTS);
        log.objects
            .delete(data.clone().map(|object| self.writer.object(ObjectName::Data(object))).collect())
            .await?;
        data.for_each(|object| log.reader.forget(self.writer, object));

        // The index goes last, so that an interrupted deletion is found again.
        Ok(log.objects.delete(vec![self.writer.object(ObjectName::Index(self.span))]).await?)
    }
}

pub(super) enum Outcome {
    /// No ledger needs the span. The caller deletes it, after recording that in the bucket.
    Garbage(SpanObjects),
    /// `fragmented_bytes` is the credit that was lacking for a pack.
    Kept { usage: Usage, fragmented_bytes: Option<u64> },
}

impl Span {
    /// Reads a span's table, or returns `None` if the span has been deleted.
    ///
    /// `sealed_at` is the head of a sealed writer, if that is within the span and it has not been collected yet.
    pub(super) async fn load(
        log: &Log,
        writer: WriterId,
        number: u64,
        sealed_at: Option<u64>,
    ) -> Result<Option<Self>, Failure> {
        let (index, first) = (ObjectName::Index(number), first_object_of(number));
        let pack = if_present(log.reader.load(writer, ObjectName::Pack(number)).await)?;
        let found = match (pack, sealed_at) {
            (Some(table), None) if !log.objects.exists(&writer.object(index)).await? => {
                Some((Form::Packed, table))
            }
            (Some(table), _) => Some((Form::PackedWithLeftovers, table)),
            // An index that is there was never committed.
            (None, Some(head)) => {
                let tables = log.reader.data_tables(writer, first..head).await?;
                Some((Form::Unfinished, Table::merge(&tables, head - first)))
            }
            (None, None) => {
                if_present(log.reader.load(writer, index).await)?.map(|table| (Form::Indexed, table))
            }
        };
        Ok(found.map(|(form, table)| Self { writer, number, form, table }))
    }

    pub(super) const fn table(&self) -> &Table {
        &self.table
    }

    /// Packs the span if that pays. `needed` has the spans of each tag in the table that may still have a row.
    ///
    /// A writer's newest span always keeps its table, because a recovery cannot tell a missing table from a lost
    /// one. A span that has little garbage is packed only if that saves enough GETs, and `credit` pays for it.
    pub(super) async fn collect(
        self,
        log: &Log,
        needed: &BTreeMap<u64, Range<u64>>,
        is_newest: bool,
        credit: &mut u64,
    ) -> Result<Outcome, Failure> {
        let Self { writer, number, mut form, mut table } = self;
        let (pack, mut stored_bytes) = (ObjectName::Pack(number), table.bytes());
        // A closed ledger stays in the table, because it is open again if etcd is restored to an earlier time.
        table.sections.retain(|section| needed.contains_key(&section.tag));
        let holders = table.sections.iter().filter(|section| needed[&section.tag].contains(&number)).count();
        let (is_garbage, live_bytes) = (holders == 0 && !is_newest, table.bytes());
        let is_fragmented = form == Form::Indexed && saved_gets(&table) * BYTES_PER_GET >= live_bytes;
        let may_reorder = is_fragmented && live_bytes <= *credit;
        // A pack is also the evidence that an unfinished span's data objects are being deleted.
        if form == Form::Unfinished || !is_garbage && (2 * live_bytes < stored_bytes || may_reorder) {
            let (contents, packed) = build_pack(log, writer, number, &table).await?;
            log.objects.put(&writer.object(pack), contents.clone()).await?;
            log.reader.remember(writer, pack, packed, &contents);
            *credit -= if may_reorder { live_bytes } else { 0 };
            (stored_bytes, form) =
                (live_bytes, if form == Form::Packed { form } else { Form::PackedWithLeftovers });
        }

        let objects = SpanObjects { writer, span: number, form, data_objects: table.data_objects };
        if is_garbage {
            return Ok(Outcome::Garbage(objects));
        }
        if form == Form::PackedWithLeftovers {
            objects.delete_unpacked(log).await?;
        }
        let fragmented_bytes = (is_fragmented && form == Form::Indexed).then_some(live_bytes);
        Ok(Outcome::Kept { usage: Usage::new(&table, holders, stored_bytes), fragmented_bytes })
    }
}

/// Returns how many GETs a pack saves in reading all ledgers of an index.
fn saved_gets(index: &Table) -> u64 {
    let saved = |section: &Section| {
        (section.slices.len() as u64).saturating_sub(section.bytes().div_ceil(SLICE_BYTES as u64))
    };
    // A reader looks for the pack first, and finds the slices of a small one with its table.
    2 + index.sections.iter().map(saved).sum::<u64>()
}

pub(super) async fn build_pack(
    log: &Log,
    writer: WriterId,
    span: u64,
    table: &Table,
) -> Result<(Bytes, Table), Fault> {
    let mut sources: BTreeMap<ObjectName, Vec<Slice>> = BTreeMap::new();
    for slice in table.slices() {
        sources.entry(slice.source(span)).or_default().push(*slice);
    }
    let downloads = stream::iter(sources).map(|(source, slices)| download(log, writer, span, source, slices));
    let stored: Vec<_> = downloads.buffer_unordered(PARALLEL_SOURCES).try_concat().await?;
    let mut stored: BTreeMap<_, _> = stored.into_iter().collect();
    let mut scratch = Scratch::default();
    // Only committed objects are packed while brokers run, and a repair commits all others before they start.
    let mut builder = ObjectBuilder::new(&mut scratch)
        .committed(first_object_of(span) + table.data_objects)
        .registration(table.registration)
        .unreadable(table.unreadable.clone());
    for Section { tag, extent, slices, origin } in &table.sections {
        builder.section(*tag, *extent, origin.clone());
        for slice in slices {
            let source = slice.source(span);
            let contents = stored.remove(&(source, slice.offset));
            builder.slice(slice, &contents.ok_or_else(|| Fault::Corrupt(writer.object(source)))?);
        }
    }
    Ok(builder.finish(ObjectName::Pack(span), table.data_objects, &[]))
}

/// Reads and checks `slices` with at most one request. Returns a copy of each, by its object and offset.
async fn download(
    log: &Log,
    writer: WriterId,
    span: u64,
    source: ObjectName,
    slices: Vec<Slice>,
) -> Result<Vec<((ObjectName, u64), Vec<u8>)>, Fault> {
    let cached = |slice: &Slice| Some(((source, slice.offset), log.reader.cached(writer, span, slice)?));
    if let Some(cached) = slices.iter().map(cached).collect() {
        return Ok(cached);
    }
    let start = slices.iter().map(|slice| slice.offset).min().unwrap_or(0);
    let end = slices.iter().map(|slice| slice.range().end).max().unwrap_or(0);
    let object = writer.object(source);
    let contents = log.reader.download(&object, start..end).await?;
    let copy = |slice: &Slice| Some(((source, slice.offset), slice.copy_from(&contents, start)?));
    slices.iter().map(copy).collect::<Option<_>>().ok_or(Fault::Corrupt(object))
}
