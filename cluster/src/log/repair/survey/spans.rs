//! Finds the spans that the bucket has lost.
//!
//! Such a span leaves no gap in a ledger whose last entries it had, and may have had whole ledgers. A span counts as
//! lost only on evidence that it was committed, because a loss makes the repair distrust the journals of transactions.

use std::collections::BTreeSet;

use super::Survey;
use crate::log::backup::CopiedWriters;
use crate::log::collect::Failure;
use crate::log::deleted::CollectedSpans;
use crate::log::names::{ObjectName, SPAN_OBJECTS, decode_head, first_object_of, span_of};
use crate::log::repair::notes;
use crate::log::uncommitted::Uncommitted;
use crate::log::upload::MAX_UPLOADS;
use crate::log::{ACCEPTED, registration};

impl Survey<'_> {
    /// Sets `committed` and `lost_spans`, and records the loss. Spans whose contents the rows show do not count.
    ///
    /// This must precede the packing, which gives a table to the remains of such a span.
    pub(super) async fn find_lost_spans(&mut self, copied: &CopiedWriters) -> Result<(), Failure> {
        let writer = self.writer;
        let collected = CollectedSpans::load(&self.log.reader, writer).await?;
        self.committed = self
            .head
            .max(self.recorded_head().await?)
            .max(copied.heads.get(&writer).copied().unwrap_or(0))
            .max(collected.max().map_or(0, first_object_of));

        // The length of an open ledger comes from the last finished span.
        let first_unknown = if self.is_open {
            span_of(self.head).saturating_sub(1)
        } else {
            self.head.div_ceil(SPAN_OBJECTS)
        };
        let spans = first_unknown.max(self.retired_head.div_ceil(SPAN_OBJECTS))
            ..self.committed.div_ceil(SPAN_OBJECTS);
        let missing: BTreeSet<_> =
            spans.filter(|span| !collected.contains(*span) && self.is_missing(*span)).collect();
        let (Some(&first), Some(&last)) = (missing.first(), missing.last()) else { return Ok(()) };

        if self.objects.is_empty() {
            // A retired writer's records are deleted too, so its retirement looks the same.
            let loss =
                format!("any entries in the missing folder {writer}, unless they were consumed or deleted");
            return notes::add_loss(self.log, &loss).await;
        }
        if !self.has_record_of_collections(copied).await? {
            return Ok(());
        }

        let loss = format!(
            "any entries of an unknown topic in {} missing spans of the folder {writer}, \
             from {first:016x} to {last:016x}",
            missing.len()
        );
        self.lost_spans = missing;
        notes::add_loss(self.log, &loss).await
    }

    /// Records as collected the uncommitted spans that are not among `with_tables`.
    ///
    /// The seal covers those spans, so a repair after another restore would take them for lost.
    pub(super) async fn record_empty_spans(&self, with_tables: &BTreeSet<u64>) -> Result<(), Failure> {
        let end = self.spans().last().map_or(0, |span| span + 1);
        let mut collected = CollectedSpans::default();
        for span in (self.committed.div_ceil(SPAN_OBJECTS)..end).filter(|span| !with_tables.contains(span)) {
            collected.insert(span);
        }
        Ok(collected.store(self.log, self.writer).await?)
    }

    /// Returns the highest head that the newest objects record, if etcd has not committed them.
    async fn recorded_head(&self) -> Result<u64, Failure> {
        let number = |name: &ObjectName| match *name {
            ObjectName::Data(object) => object,
            table => first_object_of(table.span() + 1) - 1,
        };
        let mut numbers: Vec<_> = self.objects.iter().map(number).collect();
        numbers.sort_unstable();

        let oldest = numbers.into_iter().nth_back(MAX_UPLOADS).unwrap_or(0).max(self.head);
        let newest =
            Uncommitted::find(&self.log.reader, self.writer, self.objects.iter().copied(), oldest).await?;
        Ok(newest.committed())
    }

    /// Returns `true` if `span` has none of its committed objects, or has ended and nothing shows where.
    fn is_missing(&self, span: u64) -> bool {
        if [ObjectName::Index(span), ObjectName::Pack(span)].iter().any(|table| self.objects.contains(table))
        {
            return false;
        }

        let end = first_object_of(span + 1);
        if end <= self.committed {
            // A full span ends with this object.
            return !self.objects.contains(&ObjectName::Data(end - 2));
        }
        let committed = ObjectName::Data(first_object_of(span))..ObjectName::Data(self.committed);
        self.objects.range(committed).next().is_none()
    }

    /// Returns `false` if the writer is of an earlier release, or has been forgotten along with its records.
    ///
    /// A forgotten writer has objects if it has resumed its uploads since.
    async fn has_record_of_collections(&self, copied: &CopiedWriters) -> Result<bool, Failure> {
        let Some(registration) = self.registration else { return Ok(false) };
        let is_in_etcd = self.is_open || self.head > 0;

        // Brokers that ran on an outdated etcd have raised the highest registration without knowing every writer.
        if let Some(accepted) = self.log.kv.get(ACCEPTED).await? {
            return Ok(is_in_etcd || Some(registration) > decode_head(&accepted.value));
        }

        let etcd_has_forgotten = !is_in_etcd && registration <= registration::highest(&*self.log.kv).await?;
        let copy_has_forgotten =
            !copied.heads.contains_key(&self.writer) && registration <= copied.highest_registration;
        Ok(!etcd_has_forgotten && !copy_has_forgotten)
    }
}
