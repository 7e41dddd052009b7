//! The stored state of a log, which commits and recovery change through the same operations.

use std::ops::Range;

use bytes::Bytes;
use folio_sync::Arc;

use super::format::segment::Segment;
use super::loss::{Cause, Loss};
use super::operation::{Kind, Operation};
use super::spans::{Span, Spans};
use crate::storage::Damage;

#[derive(Default)]
pub(crate) struct Contents {
    pub(crate) indexes: Range<u64>,
    pub(crate) spans: Spans,
    pub(crate) value: Bytes,
    /// The offset in the newest segment of the last record with this log, or `None` if the log is not stored.
    pub(crate) last_record: Option<u64>,
    pub(crate) loss: Option<Loss>,
    /// The first entry that has failed a verification. This is not stored, so restoring the file repairs the log.
    pub(crate) damaged_entry: Option<Box<Damage>>,
}

/// Where an operation is stored.
pub(crate) struct Place<'a> {
    pub(crate) segment: &'a Arc<Segment>,
    pub(crate) record: u64,
    pub(crate) payloads: u64,
}

impl Contents {
    pub(crate) fn is_stored(&self) -> bool {
        self.last_record.is_some()
    }

    /// Returns the reason, if any, why the log must be salvaged or deleted before it is used.
    pub(crate) fn damage(&self, name: &str) -> Option<Damage> {
        match self.loss {
            Some(loss) => Some(loss.to_damage().in_log(name, None)),
            None => self.damaged_entry.as_deref().cloned(),
        }
    }

    /// Applies a stored operation that is valid for the log's indexes.
    pub(crate) fn apply(&mut self, operation: &Operation, place: &Place<'_>) {
        self.indexes = operation.indexes_after(&self.indexes);
        self.last_record = Some(place.record);

        match operation.kind {
            Kind::Append => self.spans.append(operation, place.segment, place.payloads),
            Kind::Move => self.spans.replace(Span::of(operation, place.segment, place.payloads)),
            Kind::TruncateFront | Kind::TruncateBack => self.spans.retain(&self.indexes),
            Kind::SetValue => {
                self.value = operation.payloads.bytes.clone();
                self.loss.take_if(|loss| loss.cause == Cause::Value);
            }
            Kind::Delete => *self = Self::default(),
        }
    }
}
