//! Finds out which entries of each ledger a writer's objects still have.

mod spans;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use futures_util::{StreamExt, stream};

use super::notes;
use crate::log::backup::CopiedWriters;
use crate::log::collect::Failure;
use crate::log::names::{ObjectName, SPAN_OBJECTS, WriterId, first_object_of, span_of};
use crate::log::pack::build_pack;
use crate::log::reader::Fault;
use crate::log::row::{Row, head_of};
use crate::log::seal::list_objects;
use crate::log::table::{Extent, Origin, Section, Table};
use crate::log::tombstone::Tombstone;
use crate::log::uncommitted::{Uncommitted, if_intact};
use crate::log::{Log, registration};
use crate::objects::WHOLE;

const PARALLEL_SPANS: usize = 8;
/// The number of tables that are read at a time within one span.
const PARALLEL_OBJECTS: usize = 8;

/// What the objects have of one ledger.
#[derive(Default)]
pub(super) struct SurveyedLedger {
    /// The ledger's ID, group and epoch, from the first table that has them.
    origin: Option<Box<Origin>>,
    /// The entries that a reader can find: those from ID 0 up to the first gap.
    pub(super) readable: Extent,
    /// All entries that the ledger had, according to the newest table that names it.
    pub(super) written: Extent,
    /// The ID after the last entry that is present.
    pub(super) end: i64,
    /// The missing entries before `end`.
    pub(super) gaps: Vec<Range<i64>>,
    /// The first entry that may be in an object which etcd has not committed.
    pub(super) first_uncommitted: Option<i64>,
    /// The newest span whose table names the ledger.
    last_span: Option<u64>,
    /// Whether an entry or a table is missing, so that `readable` cannot grow any further.
    is_interrupted: bool,
}

impl SurveyedLedger {
    /// Returns `row` with the ledger's ID, group and epoch, if an object has them.
    pub(super) fn with_origin(&self, row: Row) -> Row {
        let Some(Origin { ledger, group, epoch }) = self.origin.as_deref().cloned() else { return row };
        Row { ledger, group, created_epoch: epoch, epoch, ..row }
    }

    /// Adds the ledger's `section` of the table of `span`. Spans must be added in order.
    fn add(&mut self, span: u64, section: &Section, head: u64) {
        debug_assert!(self.last_span <= Some(span), "spans must be added in order");

        if self.origin.is_none() {
            self.origin.clone_from(&section.origin);
        }

        // The search for an entry needs the table of every span in between.
        if self.last_span.is_some_and(|last| last + 1 != span) {
            self.is_interrupted = true;
        }
        self.last_span = Some(span);

        for slice in &section.slices {
            if slice.first > self.end {
                self.gaps.push(self.end..slice.first);
                self.is_interrupted = true;
            }
            self.end = slice.end();

            // A packed slice no longer names its object, so only these bounds are known.
            let earliest_object = slice.object.unwrap_or(first_object_of(span));
            let latest_object = slice.object.unwrap_or(section.extent.last_object);
            if latest_object >= head {
                self.first_uncommitted.get_or_insert(slice.first);
            }
            if !self.is_interrupted {
                self.readable.extend(earliest_object, slice.entries, slice.length);
            }
        }

        self.written = section.extent;
        if self.readable.entries == self.written.entries {
            // Nothing is missing, so the writer's exact extent can replace the bounds.
            self.readable = self.written;
        }
    }
}

/// The objects of a departed writer.
pub(super) struct Survey<'a> {
    pub(super) log: &'a Log,
    pub(super) writer: WriterId,
    /// The first object that is not known to be committed.
    pub(super) head: u64,
    /// Whether etcd has the writer as neither sealed nor retired, so that its rows may lack their lengths.
    is_open: bool,
    /// The objects below this number are garbage according to the writer's tombstone.
    retired_head: u64,
    pub(super) objects: BTreeSet<ObjectName>,
    pub(super) uncommitted: Uncommitted,
    pub(super) registration: Option<u64>,
    /// The highest head that etcd or the bucket has evidence of.
    pub(super) committed: u64,
    lost_spans: BTreeSet<u64>,
}

impl<'a> Survey<'a> {
    /// Reads the head of `writer`, lists its objects, and records its lost spans.
    pub(super) async fn new(log: &'a Log, writer: WriterId, copied: &CopiedWriters) -> Result<Self, Failure> {
        // A writer has at most one of these keys.
        let open = log.kv.get(&writer.head_key()).await?;
        let sealed = log.kv.get(&writer.sealed_key()).await?;
        let is_open = open.is_some();
        let head = open.or(sealed).as_ref().map(head_of).transpose()?;

        // Otherwise it is retired, or newer than etcd's state. etcd soon forgets which, but its tombstone tells.
        let tombstone = Tombstone::load(log, writer).await?;
        let retired_head = tombstone.map_or(0, |tombstone| tombstone.head);
        let head = if let Some(head) = head {
            head
        } else {
            let retired = log.kv.get(&writer.retired_key()).await?.as_ref().map(head_of).transpose()?;
            retired.unwrap_or(0).max(retired_head)
        };

        let objects = list_objects(log.objects(), writer).await?;
        let mut survey = Self {
            log,
            writer,
            head,
            is_open,
            retired_head,
            uncommitted: Uncommitted::find(&log.reader, writer, objects.iter().copied(), head).await?,
            registration: registration::of_writer(&log.reader, writer, &objects).await?,
            objects: objects.into_iter().collect(),
            committed: head,
            lost_spans: BTreeSet::new(),
        };
        survey.find_lost_spans(copied).await?;
        Ok(survey)
    }

    pub(super) fn spans(&self) -> BTreeSet<u64> {
        self.objects.iter().map(|name| name.span()).collect()
    }

    /// Returns each ledger by tag. Calls `progress` after each span. Packs the spans that lack a full table.
    pub(super) async fn run(
        &self,
        progress: &(dyn Fn() + Sync),
    ) -> Result<BTreeMap<u64, SurveyedLedger>, Failure> {
        let mut tables = stream::iter(self.spans())
            .map(|span| async move { (span, self.complete_table(span).await) })
            .buffered(PARALLEL_SPANS);

        let mut ledgers = BTreeMap::<_, SurveyedLedger>::new();
        let mut with_tables = BTreeSet::new();
        while let Some((span, table)) = tables.next().await {
            let table = table?;
            if table.data_objects > 0 {
                with_tables.insert(span);
            }
            for section in &table.sections {
                ledgers.entry(section.tag).or_default().add(span, section, self.head);
            }
            progress();
        }
        self.record_empty_spans(&with_tables).await?;

        if self.uncommitted.knows_first_entries() {
            for (tag, ledger) in &mut ledgers {
                // The entries after an unfinished upload are not restored.
                ledger.first_uncommitted =
                    self.uncommitted.first_entry(*tag).filter(|first| *first < ledger.end);
            }
        }
        Ok(ledgers)
    }

    /// Returns the table of an object, or `None` if it is missing or damaged.
    async fn load(&self, name: ObjectName) -> Result<Option<Table>, Fault> {
        if !self.objects.contains(&name) {
            return Ok(None);
        }
        if_intact(self.log.reader.load(self.writer, name).await)
    }

    /// Returns the table in the pack or index of `span`, without the slices whose objects are missing.
    async fn stored_table(&self, span: u64) -> Result<Table, Failure> {
        // A pack supersedes the index, even if it is damaged.
        let pack = ObjectName::Pack(span);
        let name = if self.objects.contains(&pack) { pack } else { ObjectName::Index(span) };

        let table = self.load(name).await?;
        // A damaged index loses nothing, because its data objects have tables of their own.
        if table.is_none() && name == pack {
            self.note_unreadable(pack).await?;
        }

        let mut table = table.unwrap_or_default();
        for section in &mut table.sections {
            section.slices.retain(|slice| self.objects.contains(&slice.source(span)));
        }
        Ok(table)
    }

    /// Returns the slices of a span that are present, after making sure that a reader finds the same table.
    async fn complete_table(&self, span: u64) -> Result<Table, Failure> {
        let stored = self.stored_table(span).await?;

        // Each data object that the stored table does not cover has a table of its own.
        let first = first_object_of(span);
        let start = ObjectName::Data(first + stored.data_objects.min(SPAN_OBJECTS));
        let end = ObjectName::Data(first + SPAN_OBJECTS);
        let uncovered: Vec<_> = self.objects.range(start..end).copied().collect();
        let mut loads = stream::iter(uncovered)
            .map(|name| async move { (name, self.load(name).await) })
            .buffered(PARALLEL_OBJECTS);

        let mut tables = Vec::new();
        let mut unreadable = stored.unreadable.clone();
        let mut covered_objects = stored.data_objects;
        while let Some((ObjectName::Data(object), loaded)) = loads.next().await {
            // Objects are committed in order, so nothing after an unfinished upload was acknowledged.
            let follows_gap = first + covered_objects < object;
            if follows_gap && self.was_never_committed(object - 1) {
                break;
            }

            match loaded? {
                Some(table) => tables.push(table),
                None => unreadable.push(object),
            }
            covered_objects = object + 1 - first;
        }

        unreadable.extend(self.missing_objects(span, &stored, &tables));
        for &object in &unreadable {
            self.note_unreadable(ObjectName::Data(object)).await?;
        }
        if tables.is_empty() {
            return Ok(stored);
        }

        tables.insert(0, stored);
        // The pack supersedes the unreadable objects, so it names them for a repair after another restore.
        if self.lost_spans.contains(&span) {
            unreadable.push(first + covered_objects);
        }
        let mut merged = Table { unreadable, ..Table::merge(&tables, covered_objects) };
        let (contents, packed) = match build_pack(self.log, self.writer, span, &merged).await {
            Err(Fault::Corrupt(_)) => {
                self.remove_damaged_slices(span, &mut merged).await?;
                build_pack(self.log, self.writer, span, &merged).await?
            }
            built => built?,
        };
        self.log.objects.put(&self.writer.object(ObjectName::Pack(span)), contents).await?;
        Ok(packed)
    }

    /// Returns the committed data objects of `span` that are missing, and that its `stored` table does not cover.
    ///
    /// `tables` are those of the other uncovered objects.
    fn missing_objects(&self, span: u64, stored: &Table, tables: &[Table]) -> Vec<u64> {
        let mut committed = tables.iter().map(|table| table.committed).max().unwrap_or(0);
        if self.is_open && span_of(self.head) == span {
            committed = committed.max(self.head);
        }
        if self.committed > self.head && span_of(self.committed) == span {
            committed = committed.max(self.committed);
        }

        let uncovered = first_object_of(span) + stored.data_objects..committed.min(first_object_of(span + 1));
        let (present, missing): (Vec<_>, _) =
            uncovered.partition(|object| self.objects.contains(&ObjectName::Data(*object)));

        // If all are gone and no pack has replaced them, the span has been collected, or is noted as a whole.
        let has_damaged_pack = stored.data_objects == 0 && self.objects.contains(&ObjectName::Pack(span));
        if present.is_empty() && !has_damaged_pack { Vec::new() } else { missing }
    }

    /// Records the loss of an object whose table is unknown, unless rows or later tables show what it had.
    ///
    /// It may have had the last entries of a ledger, which leave no gap.
    async fn note_unreadable(&self, name: ObjectName) -> Result<(), Failure> {
        let first_unknown = if self.is_open {
            // The length of an open ledger comes from the last finished span, and the objects after it.
            first_object_of(span_of(self.head).saturating_sub(1))
        } else if matches!(name, ObjectName::Pack(_)) {
            // The last pack of a sealed writer ends at its head.
            self.head.next_multiple_of(SPAN_OBJECTS)
        } else {
            self.head
        };
        if name.is_below(first_unknown) {
            return Ok(());
        }

        let object = self.writer.object(name);
        let loss = format!("any entries of an unknown topic in the missing or damaged object {object}");
        notes::add_loss(self.log, &loss).await
    }

    /// Removes the slices that fail their checksums from the `table` of `span`, so that they count as missing.
    async fn remove_damaged_slices(&self, span: u64, table: &mut Table) -> Result<(), Fault> {
        let sources: BTreeSet<_> = table.slices().map(|slice| slice.source(span)).collect();

        for source in sources {
            let contents = self.log.reader.download(&self.writer.object(source), WHOLE).await?;
            for section in &mut table.sections {
                section
                    .slices
                    .retain(|slice| slice.source(span) != source || slice.copy_from(&contents, 0).is_some());
            }
        }
        Ok(())
    }

    /// Returns `true` if the missing `object` is among the uploads that were in flight when the writer died.
    fn was_never_committed(&self, object: u64) -> bool {
        object >= self.head && self.uncommitted.may_be_debris_from(object)
    }
}
