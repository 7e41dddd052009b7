//! Finds out which entries of each ledger a writer's objects still have.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use futures_util::{StreamExt, stream};

use crate::log::Log;
use crate::log::collect::Failure;
use crate::log::names::{ObjectName, SPAN_OBJECTS, WriterId, first_object_of};
use crate::log::pack::build_pack;
use crate::log::reader::Fault;
use crate::log::row::Row;
use crate::log::seal::is_debris;
use crate::log::table::{Extent, Origin, Section, Table};

const PARALLEL_SPANS: usize = 8;

/// What the objects have of one ledger.
#[derive(Default)]
pub(super) struct Found {
    origin: Option<Box<Origin>>,
    /// The entries from the first one on that a reader can find.
    pub(super) readable: Extent,
    /// All entries that the ledger had, according to the newest table that names it.
    pub(super) written: Extent,
    /// The ID after the last entry that is present.
    pub(super) end: i64,
    /// The entries before that which are missing.
    pub(super) gaps: Vec<Range<i64>>,
    /// The first entry that may be in an object which etcd has not committed.
    pub(super) first_uncommitted: Option<i64>,
    /// The newest span whose table names the ledger.
    span: Option<u64>,
    is_interrupted: bool,
}

impl Found {
    /// Returns `row` with the ledger's ID, group and epoch, if an object has them.
    pub(super) fn with_origin(&self, row: Row) -> Row {
        let Some(Origin { ledger, group, epoch }) = self.origin.as_deref().cloned() else { return row };
        Row { ledger, group, created_epoch: epoch, epoch, ..row }
    }

    fn add(&mut self, span: u64, section: &Section, head: u64) {
        self.origin = self.origin.take().or_else(|| section.origin.clone());
        // The search for an entry needs the table of every span in between.
        self.is_interrupted |= self.span.replace(span).is_some_and(|previous| previous + 1 != span);
        for slice in &section.slices {
            if slice.first > self.end {
                self.gaps.push(self.end..slice.first);
                self.is_interrupted = true;
            }
            self.end = slice.end();
            if slice.object.unwrap_or(section.extent.last_object) >= head {
                self.first_uncommitted.get_or_insert(slice.first);
            }
            if !self.is_interrupted {
                self.readable.extend(
                    slice.object.unwrap_or(first_object_of(span)),
                    slice.entries,
                    slice.length,
                );
            }
        }
        self.written = section.extent;
        if self.readable.entries == self.written.entries {
            self.readable = self.written;
        }
    }
}

/// A writer's objects, and its head in etcd, which is 0 if etcd does not know it.
pub(super) struct Survey<'a> {
    pub(super) log: &'a Log,
    pub(super) writer: WriterId,
    pub(super) head: u64,
    pub(super) objects: BTreeSet<ObjectName>,
}

impl Survey<'_> {
    pub(super) fn spans(&self) -> BTreeSet<u64> {
        self.objects.iter().map(|name| name.span()).collect()
    }

    /// Returns each ledger by tag. Calls `progress` after each span. Packs the spans that lack a full table.
    pub(super) async fn run(&self, progress: &(dyn Fn() + Sync)) -> Result<BTreeMap<u64, Found>, Failure> {
        let mut ledgers = BTreeMap::<_, Found>::new();
        let tables = stream::iter(self.spans()).map(|span| async move { (span, self.table(span).await) });
        let mut tables = tables.buffered(PARALLEL_SPANS);
        while let Some((span, table)) = tables.next().await {
            for section in &table?.sections {
                ledgers.entry(section.tag).or_default().add(span, section, self.head);
            }
            progress();
        }
        Ok(ledgers)
    }

    /// Returns the table of an object, or `None` if it is missing or damaged.
    async fn load(&self, name: ObjectName) -> Result<Option<Table>, Fault> {
        if !self.objects.contains(&name) {
            return Ok(None);
        }
        match self.log.reader.load(self.writer, name).await {
            Err(Fault::Missing(_) | Fault::Corrupt(_)) => Ok(None),
            loaded => loaded.map(Some),
        }
    }

    /// Returns the slices of a span that are present, after making sure that a reader finds the same table.
    async fn table(&self, span: u64) -> Result<Table, Failure> {
        let stored = match self.load(ObjectName::Pack(span)).await? {
            None => self
                .load(ObjectName::Index(span))
                .await?
                .filter(|_| !self.objects.contains(&ObjectName::Pack(span))),
            pack => pack,
        };
        let mut table = stored.unwrap_or_default();
        for section in &mut table.sections {
            section.slices.retain(|slice| self.objects.contains(&slice.source(span)));
        }
        let first = first_object_of(span);
        let uncovered = ObjectName::Data(first + table.data_objects.min(SPAN_OBJECTS))
            ..ObjectName::Data(first + SPAN_OBJECTS);
        let (mut later, mut data_objects) = (Vec::new(), table.data_objects);
        let loads = stream::iter(self.objects.range(uncovered).copied().collect::<Vec<_>>());
        let mut loads =
            loads.map(|name| async move { (name, self.load(name).await) }).buffered(PARALLEL_SPANS);
        while let Some((ObjectName::Data(object), loaded)) = loads.next().await {
            if first + data_objects < object && self.was_never_committed(object - 1) {
                break;
            }
            later.extend(loaded?);
            data_objects = object + 1 - first;
        }
        if later.is_empty() {
            return Ok(table);
        }
        later.insert(0, table);
        let merged = Table::merge(&later, data_objects);
        let (contents, packed) = build_pack(self.log, self.writer, span, &merged).await?;
        self.log.objects.put(&self.writer.object(ObjectName::Pack(span)), contents).await?;
        Ok(packed)
    }

    /// Returns `true` if the missing `object` is among the uploads that were in flight when the writer died.
    fn was_never_committed(&self, object: u64) -> bool {
        let later = self.objects.iter().copied().filter(|name| !name.is_below(object));
        object >= self.head && is_debris(later)
    }
}
