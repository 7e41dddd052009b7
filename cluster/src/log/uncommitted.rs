//! Tells what a crash leaves beyond a writer's head from the objects that a restored etcd has forgotten.
//!
//! The two can look the same, because no object records a writer's last commit. Such objects are called *debris*.

use std::collections::BTreeSet;

use super::names::{ObjectName, WriterId, first_object_of};
use super::reader::{Fault, Reader};
use super::table::Table;
use super::upload::MAX_UPLOADS;

/// The uploads in flight can belong to two spans, each of which a repair may have packed.
const MAX_READ_OBJECTS: usize = MAX_UPLOADS + 2;

/// The objects of a departed writer that etcd has not committed.
pub(super) struct Uncommitted {
    pub(super) names: BTreeSet<ObjectName>,
    /// The intact tables of those objects, in order, if they are few.
    tables: Vec<Table>,
    /// The highest head that one of the tables records.
    committed: u64,
}

impl Uncommitted {
    /// Selects those of a writer's `objects` that are beyond its `head`.
    pub(super) async fn find(
        reader: &Reader,
        writer: WriterId,
        objects: impl IntoIterator<Item = ObjectName>,
        head: u64,
    ) -> Result<Self, Fault> {
        let mut names: BTreeSet<_> = objects.into_iter().filter(|name| !name.is_below(head)).collect();
        let mut tables = Vec::new();

        let to_read = if names.len() <= MAX_READ_OBJECTS { names.clone() } else { BTreeSet::new() };
        for name in to_read {
            let Some(table) = if_intact(reader.load(writer, name).await)? else { continue };

            // The pack of a sealed writer ends at its head, and that of an interrupted repair repeats the debris.
            let first = first_object_of(name.span());
            let mut packed = first.max(head)..first + table.data_objects;
            if matches!(name, ObjectName::Pack(_))
                && packed.all(|object| names.contains(&ObjectName::Data(object)))
            {
                names.remove(&name);
            } else {
                tables.push(table);
            }
        }

        let committed = tables.iter().map(|table| table.committed).max().unwrap_or(0);
        Ok(Self { names, tables, committed })
    }

    /// Returns the highest head that the objects record, or 0 if they are more than a crash can leave.
    pub(super) const fn committed(&self) -> u64 {
        self.committed
    }

    /// Tells the operator of any debris, because only the operator knows whether etcd has been restored.
    pub(super) fn warn_of_debris(&self, writer: WriterId) {
        if !self.names.is_empty() {
            tracing::warn!(
                %writer,
                objects = self.names.len(),
                "a broker has left uploads without a commit, which is normal after a crash; if etcd was restored \
                 from a snapshot, they may have acknowledged messages, so run `folio repair` within a week"
            );
        }
    }

    /// Returns `true` if [`first_entry`](Self::first_entry) is exact, which a packed table is not.
    pub(super) fn knows_first_entries(&self) -> bool {
        self.names.len() <= MAX_UPLOADS && self.names.iter().all(|name| matches!(name, ObjectName::Data(_)))
    }

    /// Returns the ID of the first uncommitted entry of the ledger `tag`.
    pub(super) fn first_entry(&self, tag: u64) -> Option<i64> {
        self.tables.iter().find_map(|table| Some(table.section(tag)?.slices.first()?.first))
    }

    /// Returns `true` if the objects from `first` on may have been in flight when the writer died.
    ///
    /// An index does not count, because a writer that stops normally also ends with one.
    pub(super) fn may_be_debris_from(&self, first: u64) -> bool {
        let mut later = self.names.iter().filter(|name| !name.is_below(first)).enumerate();
        self.committed <= first
            && later.all(|(index, name)| index < MAX_UPLOADS && matches!(name, ObjectName::Data(_)))
    }
}

/// Converts a missing or damaged object to `None`. An outage stays an error, because it must not count as a loss.
pub(super) fn if_intact<T>(read: Result<T, Fault>) -> Result<Option<T>, Fault> {
    match read {
        Err(Fault::Missing(_) | Fault::Corrupt(_)) => Ok(None),
        read => read.map(Some),
    }
}
