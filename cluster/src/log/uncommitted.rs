//! Tells what a crash leaves beyond a writer's head from the objects that a restored etcd has forgotten.
//!
//! The two can look the same, because no object records a writer's last commit. Such objects are called *debris*.

use super::names::{ObjectName, WriterId, first_object_of, span_of};
use super::reader::{Fault, Reader};
use super::upload::MAX_UPLOADS;

/// The objects of a departed writer that etcd has not committed.
pub(super) struct Uncommitted {
    pub(super) names: Vec<ObjectName>,
    /// The highest head that one of them records. They are read only if they are few.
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
        let mut names: Vec<_> = objects.into_iter().filter(|name| !name.is_below(head)).collect();

        // The unfinished span of a sealed writer is packed, but only up to its head.
        let span = span_of(head);
        if names.contains(&ObjectName::Pack(span))
            && let Some(pack) = if_intact(reader.load(writer, ObjectName::Pack(span)).await)?
            && first_object_of(span) + pack.data_objects <= head
        {
            names.retain(|name| *name != ObjectName::Pack(span));
        }

        let mut committed = 0;
        if names.len() <= MAX_UPLOADS {
            for &name in &names {
                let table = if_intact(reader.load(writer, name).await)?;
                committed = committed.max(table.map_or(0, |table| table.committed));
            }
        }
        Ok(Self { names, committed })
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
