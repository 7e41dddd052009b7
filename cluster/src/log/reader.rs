//! Reads and caches the tables and slices of objects.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use folio_ledger::Position;
use folio_ledger::storage::{Damage, ReadLimits, StoreError};
use futures_util::{StreamExt, TryStreamExt, stream};
use quick_cache::sync::{Cache, DefaultLifecycle};
use quick_cache::{DefaultHashBuilder, OptionsBuilder, Weighter};
use tokio::sync::Semaphore;

use super::CACHED_LEDGERS;
use super::names::{ObjectName, WriterId, carrier_of, first_object_of, span_of};
use super::row::Row;
use super::table::{Extent, Origin, START_BYTES, Section, Slice, Table};
use crate::objects::{ObjectError, Objects};

/// The maximum number of downloads in flight, in total and for one request.
const MAX_DOWNLOADS: usize = 64;
const PARALLEL_DOWNLOADS: usize = 32;
/// The number of tables that one request loads at a time. Up to 15 share a download.
const PARALLEL_TABLES: usize = 64;

/// The size of the slices that a read fetches, including those that it only reads ahead.
const WINDOW_BYTES: u64 = 6 << 20;

/// The confirmed entries of a ledger, and where they are.
#[derive(Clone, Copy, Debug)]
pub(super) struct View {
    pub(super) writer: WriterId,
    pub(super) tag: u64,
    pub(super) extent: Extent,
}

/// A failure to read the named object. Each can also mean that a collector has just replaced the object.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Fault {
    #[error("the object {0} is missing")]
    Missing(String),
    #[error("the object {0} is damaged")]
    Corrupt(String),
    #[error("cannot read the object {0}: {1}")]
    Failed(String, String),
}

impl Fault {
    pub(super) fn at(self, position: Position) -> StoreError {
        match self.into() {
            StoreError::Damaged(damage) => StoreError::Damaged(damage.with_position(position)),
            error => error,
        }
    }
}

impl From<Fault> for StoreError {
    fn from(fault: Fault) -> Self {
        let damaged = |object, what| Self::Damaged(Damage::new(format!("the bucket: {object}"), what));
        match fault {
            Fault::Missing(object) => damaged(object, "an object is missing"),
            Fault::Corrupt(object) => damaged(object, "an object fails its checksum"),
            Fault::Failed(..) => Self::ReadFailed(fault.to_string()),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum TableKey {
    Data(WriterId, u64),
    /// The pack or index of a span.
    Span(WriterId, u64),
}

/// A writer, a tag, and the first entry and the length of a slice.
type SliceKey = (WriterId, u64, i64, i64);

/// Weighs a cached value by the memory that it uses.
#[derive(Clone)]
struct Memory;

impl Weighter<TableKey, Arc<Table>> for Memory {
    fn weight(&self, _: &TableKey, table: &Arc<Table>) -> u64 {
        let origins = table.sections.iter().filter_map(|section| section.origin.as_ref());
        let origin_bytes: usize = origins.map(|origin| size_of::<Origin>() + origin.group.len()).sum();
        let section_bytes = table.sections.len() * size_of::<Section>();
        (128 + origin_bytes + section_bytes + table.slices().count() * size_of::<Slice>()) as u64
    }
}

impl Weighter<(WriterId, ObjectName), Bytes> for Memory {
    fn weight(&self, _: &(WriterId, ObjectName), start: &Bytes) -> u64 {
        128 + start.len() as u64
    }
}

impl Weighter<SliceKey, Arc<[Bytes]>> for Memory {
    fn weight(&self, _: &SliceKey, entries: &Arc<[Bytes]>) -> u64 {
        128 + entries.iter().map(|entry| (size_of::<Bytes>() + entry.len()) as u64).sum::<u64>()
    }
}

fn cache<K: Eq + std::hash::Hash, V: Clone>(bytes: usize) -> Cache<K, V, Memory>
where
    Memory: Weighter<K, V>,
{
    // With several shards, a large value would not fit into its own.
    let options =
        OptionsBuilder::new().shards(1).estimated_items_capacity(4_096).weight_capacity(bytes as u64).build();
    let options = options.expect("the required options are set");
    Cache::with_options(options, Memory, DefaultHashBuilder::default(), DefaultLifecycle::default())
}

pub(super) struct Reader {
    objects: Arc<dyn Objects>,
    tables: Cache<TableKey, Arc<Table>, Memory>,
    /// The first bytes of objects, which many ledgers share. Those of a pack may be outdated.
    starts: Cache<(WriterId, ObjectName), Bytes, Memory>,
    slices: Cache<SliceKey, Arc<[Bytes]>, Memory>,
    /// The span of each ledger's latest read, by writer and tag.
    recent_spans: Cache<(WriterId, u64), u64>,
    downloads: Semaphore,
}

impl Reader {
    pub(super) fn new(objects: Arc<dyn Objects>, cache_bytes: usize) -> Self {
        let (tables, starts, slices) =
            (cache(cache_bytes / 4), cache(cache_bytes / 4), cache(cache_bytes / 2));
        let recent_spans = Cache::new(CACHED_LEDGERS);
        Self { objects, tables, starts, slices, recent_spans, downloads: Semaphore::new(MAX_DOWNLOADS) }
    }

    /// Caches the table of an object that this process writes, and a small data object until it is packed.
    pub(super) fn remember(&self, writer: WriterId, name: ObjectName, table: Table, contents: &Bytes) {
        self.starts.remove(&(writer, name));
        if matches!(name, ObjectName::Data(_)) && contents.len() <= START_BYTES {
            self.starts.insert((writer, name), contents.clone());
        }
        let key = match name {
            ObjectName::Data(object) => TableKey::Data(writer, object),
            ObjectName::Index(span) | ObjectName::Pack(span) => TableKey::Span(writer, span),
        };
        self.tables.insert(key, Arc::new(table));
    }

    /// Drops a data object that has been deleted.
    pub(super) fn forget(&self, writer: WriterId, object: u64) {
        self.starts.remove(&(writer, ObjectName::Data(object)));
        self.tables.remove(&TableKey::Data(writer, object));
    }

    /// Returns a slice of `span` if the start of its object is cached and has it.
    pub(super) fn cached(&self, writer: WriterId, span: u64, slice: &Slice) -> Option<Vec<u8>> {
        slice.copy_from(&self.starts.get(&(writer, slice.source(span)))?, 0)
    }

    pub(super) async fn download(&self, object: &str, range: Range<u64>) -> Result<Bytes, Fault> {
        let _slot = self.downloads.acquire().await;
        self.objects.get(object, range).await.map_err(|error| match error {
            ObjectError::NotFound => Fault::Missing(object.to_owned()),
            ObjectError::Failed(cause) => Fault::Failed(object.to_owned(), cause),
        })
    }

    /// Reads a table from the bucket, without the cache.
    pub(super) async fn load(&self, writer: WriterId, name: ObjectName) -> Result<Table, Fault> {
        Ok(self.load_with_start(writer, name).await?.0)
    }

    async fn load_with_start(&self, writer: WriterId, name: ObjectName) -> Result<(Table, Bytes), Fault> {
        let object = writer.object(name);
        let mut start = self.download(&object, 0..START_BYTES as u64).await?;
        if let Some(bytes) = Table::stored_bytes(&start).filter(|bytes| *bytes > START_BYTES as u64) {
            start = self.download(&object, 0..bytes).await?;
        }
        Ok((Table::load(name, &start).ok_or(Fault::Corrupt(object))?, start))
    }

    /// Loads a table, and caches the start of its object with the copies in it.
    async fn load_shared(&self, writer: WriterId, name: ObjectName) -> Result<Arc<Table>, Fault> {
        let (table, start) = self.load_with_start(writer, name).await?;
        if let ObjectName::Data(object) = name {
            for (copied, copy) in (0..object).rev().zip(table.copies_in(&start)) {
                self.starts.insert((writer, ObjectName::Data(copied)), copy);
            }
        }
        if !matches!(name, ObjectName::Index(_)) {
            self.starts.insert((writer, name), start);
        }
        Ok(Arc::new(table))
    }

    /// Returns the table of a data object. The objects below `end` must have been committed.
    pub(super) async fn data_table(
        &self,
        writer: WriterId,
        object: u64,
        end: u64,
    ) -> Result<Arc<Table>, Fault> {
        let (name, carrier) = (ObjectName::Data(object), carrier_of(object));
        let load = async {
            let cached = || Table::load(name, &self.starts.get(&(writer, name))?).map(Arc::new);
            if let Some(table) = cached() {
                return Ok(table);
            }
            if object < carrier && carrier < end {
                let load = self.load_shared(writer, ObjectName::Data(carrier));
                let _only_a_shortcut =
                    self.tables.get_or_insert_async(&TableKey::Data(writer, carrier), load).await;
            }
            match cached() {
                Some(table) => Ok(table),
                None => self.load_shared(writer, name).await,
            }
        };
        self.tables.get_or_insert_async(&TableKey::Data(writer, object), load).await
    }

    /// Returns the tables of `objects`, which must have been committed.
    pub(super) async fn data_tables(
        &self,
        writer: WriterId,
        objects: Range<u64>,
    ) -> Result<Vec<Arc<Table>>, Fault> {
        let end = objects.end;
        // Thousands of ledgers ask for the same tables after a takeover.
        if let Some(tables) =
            objects.clone().map(|object| self.tables.get(&TableKey::Data(writer, object))).collect()
        {
            return Ok(tables);
        }
        let tables = stream::iter(objects).map(|object| self.data_table(writer, object, end));
        tables.buffered(PARALLEL_TABLES).try_collect().await
    }

    pub(super) async fn is_packed(&self, writer: WriterId, span: u64) -> Result<bool, Fault> {
        self.tables.remove(&TableKey::Span(writer, span));
        Ok(if_present(self.load(writer, ObjectName::Pack(span)).await)?.is_some())
    }

    pub(super) async fn span_table(&self, writer: WriterId, span: u64) -> Result<Arc<Table>, Fault> {
        let load = async {
            // A pack comes first, because a late upload can bring the index back. It is tried again in case
            // it has replaced the index in between.
            for name in [ObjectName::Pack(span), ObjectName::Index(span), ObjectName::Pack(span)] {
                match self.load_shared(writer, name).await {
                    Err(Fault::Missing(_)) => {}
                    loaded => return loaded,
                }
            }
            Err(Fault::Missing(writer.object(ObjectName::Index(span))))
        };
        self.tables.get_or_insert_async(&TableKey::Span(writer, span), load).await
    }

    /// Returns a ledger's entries in the objects below `cut`.
    pub(super) async fn extent_below(&self, row: &Row, cut: u64) -> Result<Extent, Fault> {
        let (writer, span) = (row.writer(), span_of(cut));
        let mut unread = row.start.max(first_object_of(span))..cut;
        while !unread.is_empty()
            && let Some(table) = self.tables.get(&TableKey::Data(writer, unread.end - 1))
        {
            if let Some(section) = table.section(row.tag) {
                return Ok(section.extent);
            }
            unread.end -= 1;
        }
        let tables = stream::iter(unread.rev()).map(|object| self.data_table(writer, object, cut));
        let mut tables = tables.buffered(PARALLEL_DOWNLOADS);
        while let Some(table) = tables.try_next().await? {
            if let Some(section) = table.section(row.tag) {
                return Ok(section.extent);
            }
        }
        if row.start >= first_object_of(span) {
            return Ok(Extent::default());
        }
        let index = self.span_table(writer, span - 1).await?;
        Ok(index.section(row.tag).map_or_default(|section| section.extent))
    }

    /// Returns what is left of a ledger whose newest objects below `cut` are missing.
    ///
    /// This happens if etcd is restored to a time before they were collected. A ledger that was still needed
    /// then is in the packs that replaced its objects.
    pub(super) async fn remaining_extent(&self, row: &Row, cut: u64) -> Result<Extent, Fault> {
        let (writer, last_span) = (row.writer(), span_of(cut));
        let extent_in = |table: Arc<Table>| table.section(row.tag).map(|section| section.extent);
        for span in (span_of(row.start)..=last_span).rev() {
            let mut found = if_present(self.span_table(writer, span).await)?.and_then(extent_in);
            if found.is_none() && span == last_span {
                // The span may never have ended. Its entries count up to the first gap.
                for object in row.start.max(first_object_of(span))..cut {
                    let Some(table) = if_present(self.data_table(writer, object, cut).await)? else { break };
                    found = extent_in(table).or(found);
                }
            }
            if let Some(extent) = found {
                return Ok(extent);
            }
        }
        Ok(Extent::default())
    }

    /// Returns the span that has `entry`, by a binary search of the indexes.
    async fn find_span(&self, view: View, entry: i64) -> Result<u64, Fault> {
        let (mut low, mut high) = (span_of(view.extent.first_object), span_of(view.extent.last_object));
        // Most reads continue where the previous one has ended.
        let recent = self.recent_spans.get(&(view.writer, view.tag));
        let mut guesses = recent.into_iter().flat_map(|span| [span, span + 1, span.saturating_sub(1)]);
        while low < high {
            let span = guesses.find(|span| (low..high).contains(span)).unwrap_or(low.midpoint(high));
            let table = self.span_table(view.writer, span).await?;
            let section = table.section(view.tag).ok_or_else(|| missing_entries(view, span))?;
            if entry >= section.extent.entries {
                low = span + 1;
            } else if section.slices.first().is_some_and(|slice| slice.first <= entry) {
                (low, high) = (span, span);
            } else {
                high = span;
            }
        }
        self.recent_spans.insert((view.writer, view.tag), low);
        Ok(low)
    }

    /// Returns all slices of a ledger in `span`.
    async fn find_slices(&self, view: View, span: u64, is_retry: bool) -> Result<Vec<Slice>, Fault> {
        let View { writer, tag, extent } = view;
        let slices_of =
            |table: Arc<Table>| table.section(tag).map_or_default(|section| section.slices.clone());
        // The ledger's last span may have no index yet. If its data objects are in use, do not look for one.
        let is_last = span == span_of(extent.last_object);
        let skips_index = is_last
            && !is_retry
            && !self.tables.contains_key(&TableKey::Span(writer, span))
            && self.tables.contains_key(&TableKey::Data(writer, extent.last_object));
        if !skips_index {
            match self.span_table(writer, span).await {
                Err(Fault::Missing(_)) if is_last => {}
                table => return table.map(slices_of),
            }
        }
        let objects = extent.first_object.max(first_object_of(span))..extent.last_object + 1;
        Ok(self.data_tables(writer, objects).await?.into_iter().flat_map(slices_of).collect())
    }

    pub(super) async fn entries(&self, view: View, span: u64, slice: Slice) -> Result<Arc<[Bytes]>, Fault> {
        let load = async {
            let (name, object) = (slice.source(span), view.writer.object(slice.source(span)));
            if slice.object.is_some() && slice.range().end <= START_BYTES as u64 {
                let load = self.download(&object, 0..START_BYTES as u64);
                self.starts.get_or_insert_async(&(view.writer, name), load).await?;
            }
            let stored = match self.cached(view.writer, span, &slice) {
                Some(stored) => stored.into(),
                None => self.download(&object, slice.range()).await?,
            };
            slice.split(stored).map(Arc::from).ok_or(Fault::Corrupt(object))
        };
        self.slices.get_or_insert_async(&slice_key(view, &slice), load).await
    }

    /// Reads entries from `first`, which `view` must have. After a fault, the next read finds them anew.
    pub(super) async fn read(
        self: &Arc<Self>,
        view: View,
        first: i64,
        limits: ReadLimits,
        is_retry: bool,
    ) -> Result<Vec<Bytes>, Fault> {
        let span = self.find_span(view, first).await?;
        let read = match self.find_slices(view, span, is_retry).await {
            Ok(slices) => self.read_slices(view, span, slices, first, limits).await,
            Err(fault) => Err(fault),
        };
        if read.is_err() {
            self.tables.remove(&TableKey::Span(view.writer, span));
            self.forget(view.writer, view.extent.last_object);
        }
        read
    }

    async fn read_slices(
        self: &Arc<Self>,
        view: View,
        span: u64,
        mut slices: Vec<Slice>,
        first: i64,
        limits: ReadLimits,
    ) -> Result<Vec<Bytes>, Fault> {
        let mut window = 0;
        slices.retain(|slice| first < slice.end() && slice.first < view.extent.entries);
        if slices.first().is_none_or(|slice| slice.first > first) {
            return Err(missing_entries(view, span));
        }
        slices.truncate(if limits.entries == 1 { 1 } else { 2 * PARALLEL_DOWNLOADS });
        slices.retain(|slice| {
            window += slice.length;
            window - slice.length < WINDOW_BYTES
        });
        let end =
            view.extent.entries.min(first.saturating_add(limits.entries.try_into().unwrap_or(i64::MAX)));
        let (needed, ahead) = slices.split_at(slices.partition_point(|slice| slice.first < end));
        self.read_ahead(view, span, ahead);
        let loads = stream::iter(needed.iter().copied()).map(|slice| self.entries(view, span, slice));
        let loaded: Vec<_> = loads.buffered(PARALLEL_DOWNLOADS).try_collect().await?;
        let entries = (slices[0].first..end).zip(loaded.iter().flat_map(|entries| entries.iter()));
        let mut bytes = 0;
        let within_limit = entries.skip_while(|(id, _)| *id < first).take_while(|(id, entry)| {
            bytes += entry.len();
            *id == first || bytes <= limits.bytes
        });
        Ok(within_limit.map(|(_, entry)| entry.clone()).collect())
    }

    /// Starts to fetch `slices` into the cache, unless the downloads are needed for other reads.
    fn read_ahead(self: &Arc<Self>, view: View, span: u64, slices: &[Slice]) {
        let spare = self.downloads.available_permits().saturating_sub(MAX_DOWNLOADS / 2);
        let missing = slices.iter().filter(|slice| !self.slices.contains_key(&slice_key(view, slice)));
        for &slice in missing.take(spare) {
            let reader = Arc::clone(self);
            tokio::spawn(async move { drop(reader.entries(view, span, slice).await) });
        }
    }
}

pub(super) fn if_present<T>(loaded: Result<T, Fault>) -> Result<Option<T>, Fault> {
    match loaded {
        Err(Fault::Missing(_)) => Ok(None),
        loaded => loaded.map(Some),
    }
}

fn slice_key(view: View, slice: &Slice) -> SliceKey {
    (view.writer, view.tag, slice.first, slice.entries)
}

/// Returns the fault of a pack that no longer has a ledger's entries.
fn missing_entries(view: View, span: u64) -> Fault {
    Fault::Missing(view.writer.object(ObjectName::Index(span)))
}
