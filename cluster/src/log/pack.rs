//! Deletes a span, or replaces it with a pack of the slices that are still needed.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};

use super::Log;
use super::collect::Failure;
use super::names::{ObjectName, SPAN_OBJECTS, WriterId, first_object_of};
use super::reader::Fault;
use super::row::Row;
use super::table::{ObjectBuilder, Section, Slice, Table};

/// The number of objects that are downloaded at a time for a pack.
const PARALLEL_SOURCES: usize = 4;

/// A writer's rows by tag, from the same revision as a head that has committed the spans in question.
pub(super) type Rows = BTreeMap<u64, Row>;

/// Frees what `rows` do not need of a span whose index or pack is `listed`.
///
/// A writer's newest span always keeps its table, because a recovery cannot tell a missing table from a lost
/// one.
pub(super) async fn collect_span(
    log: &Log,
    writer: WriterId,
    span: u64,
    is_newest: bool,
    listed: &BTreeSet<ObjectName>,
    rows: &Rows,
) -> Result<(), Failure> {
    let (index, pack) = (ObjectName::Index(span), ObjectName::Pack(span));
    let mut has_pack = listed.contains(&pack);
    let mut table = log.reader.load(writer, if has_pack { pack } else { index }).await?;
    let bytes = |table: &Table| table.slices().map(|slice| slice.length).sum::<u64>();
    let stored_bytes = bytes(&table);
    let is_needed = |row: &Row| row.end.is_none_or(|end| end.spans().contains(&span));
    // A closed ledger stays in the table, because it is open again if etcd is restored to an earlier time.
    table.sections.retain(|section| rows.contains_key(&section.tag));

    let is_unused = !table.sections.iter().any(|section| rows.get(&section.tag).is_some_and(is_needed));
    let is_garbage = is_unused && !is_newest;
    if !is_garbage && 2 * bytes(&table) < stored_bytes {
        let (contents, packed) = build_pack(log, writer, span, &table).await?;
        log.objects.put(&writer.object(pack), contents).await?;
        log.reader.remember(writer, pack, packed);
        has_pack = true;
    }
    if listed.contains(&index) && (has_pack || is_garbage) {
        let data = (first_object_of(span)..)
            .take(usize::try_from(table.data_objects.min(SPAN_OBJECTS)).unwrap_or(0));
        log.objects.delete(data.map(|object| writer.object(ObjectName::Data(object))).collect()).await?;
        // The index goes last, so that an interrupted deletion is found again.
        log.objects.delete(vec![writer.object(index)]).await?;
    }
    if has_pack && is_garbage {
        log.objects.delete(vec![writer.object(pack)]).await?;
    }
    Ok(())
}

async fn build_pack(log: &Log, writer: WriterId, span: u64, table: &Table) -> Result<(Bytes, Table), Fault> {
    let mut sources: BTreeMap<ObjectName, Vec<Slice>> = BTreeMap::new();
    for slice in table.slices() {
        sources.entry(slice.source(span)).or_default().push(*slice);
    }
    let downloads = stream::iter(sources).map(|(source, slices)| download(log, writer, source, slices));
    let stored: Vec<_> = downloads.buffer_unordered(PARALLEL_SOURCES).try_concat().await?;
    let mut stored: BTreeMap<_, _> = stored.into_iter().collect();
    let mut scratch = Vec::new();
    let mut builder = ObjectBuilder::new(&mut scratch);
    for Section { tag, extent, slices } in &table.sections {
        builder.section(*tag, *extent);
        for slice in slices {
            let source = slice.source(span);
            let contents = stored.remove(&(source, slice.offset));
            builder.slice(slice, &contents.ok_or_else(|| Fault::Corrupt(writer.object(source)))?);
        }
    }
    Ok(builder.finish(ObjectName::Pack(span), table.data_objects))
}

/// Reads and checks `slices` with one request. Returns a copy of each, by its object and offset.
async fn download(
    log: &Log,
    writer: WriterId,
    source: ObjectName,
    slices: Vec<Slice>,
) -> Result<Vec<((ObjectName, u64), Vec<u8>)>, Fault> {
    let start = slices.iter().map(|slice| slice.offset).min().unwrap_or(0);
    let end = slices.iter().map(|slice| slice.range().end).max().unwrap_or(0);
    let object = writer.object(source);
    let contents = log.reader.download(&object, start..end).await?;
    let copy = |slice: &Slice| {
        let [from, to] = [slice.offset, slice.range().end].map(|offset| usize::try_from(offset - start).ok());
        let stored = contents.get(from?..to?).filter(|stored| slice.matches(stored))?;
        Some(((source, slice.offset), stored.to_vec()))
    };
    slices.iter().map(copy).collect::<Option<_>>().ok_or(Fault::Corrupt(object))
}
