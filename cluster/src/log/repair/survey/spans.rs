//! Finds the spans that the bucket has lost.
//!
//! Such a span leaves no gap in a ledger whose last entries it had, and may have had whole ledgers.

use super::Survey;
use crate::log::collect::Failure;
use crate::log::deleted::CollectedSpans;
use crate::log::names::{ObjectName, SPAN_OBJECTS, first_object_of, span_of};
use crate::log::registration;
use crate::log::repair::notes;

impl Survey<'_> {
    /// Records the loss of the spans that were committed and not collected, unless rows show what they had.
    ///
    /// This must precede the packing, which gives a table to the remains of such a span.
    pub(super) async fn note_lost_spans(&self) -> Result<(), Failure> {
        let writer = self.writer;
        if self.objects.is_empty() {
            // A retired writer's records are deleted too, so its retirement looks the same.
            if self.is_open && self.head > self.retired_head {
                let loss = format!(
                    "any entries in the missing folder {writer}, unless they were consumed or deleted"
                );
                notes::add_loss(self.log, &loss).await?;
            }
            return Ok(());
        }

        // The length of an open ledger comes from the last finished span.
        let first_unknown = if self.is_open {
            span_of(self.head).saturating_sub(1)
        } else {
            self.head.div_ceil(SPAN_OBJECTS)
        };
        let first = first_unknown.max(self.retired_head.div_ceil(SPAN_OBJECTS));

        let collected = CollectedSpans::load(&self.log.reader, writer).await?;
        let last_stored = self.spans().last().copied().unwrap_or(0);
        let committed =
            self.head.max(self.uncommitted.committed()).max(collected.max().map_or(0, first_object_of));

        let lost: Vec<_> = (first..=last_stored.max(span_of(committed)))
            .filter(|span| !collected.contains(*span) && self.is_lost(*span, committed, last_stored))
            .collect();
        let (Some(first), Some(last)) = (lost.first(), lost.last()) else { return Ok(()) };
        if !self.records_collections().await? {
            return Ok(());
        }

        let loss = format!(
            "any entries of an unknown topic in {} missing spans of the folder {writer}, \
             from {first:016x} to {last:016x}",
            lost.len()
        );
        notes::add_loss(self.log, &loss).await
    }

    /// Returns `true` if `span` has no table although it has ended, or none of its objects below `committed`.
    fn is_lost(&self, span: u64, committed: u64, last_stored: u64) -> bool {
        if [ObjectName::Index(span), ObjectName::Pack(span)].iter().any(|table| self.objects.contains(table))
        {
            return false;
        }

        let first = first_object_of(span);
        let end = first_object_of(span + 1);
        if end <= committed || span < last_stored && self.uncommitted.are_too_many_to_read() {
            return true;
        }
        first < committed
            && self.objects.range(ObjectName::Data(first)..ObjectName::Data(committed)).next().is_none()
    }

    /// Returns `false` if the writer is of an earlier release, or has uploaded objects after etcd had forgotten it.
    async fn records_collections(&self) -> Result<bool, Failure> {
        let objects: Vec<_> = self.objects.iter().copied().collect();
        let Some(registration) = registration::of_writer(&self.log.reader, self.writer, &objects).await?
        else {
            return Ok(false);
        };
        Ok(self.is_open || self.head > 0 || registration > registration::highest(&*self.log.kv).await?)
    }
}
